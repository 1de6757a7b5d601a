// JSON that changes nothing. `JSON.parse` alone rounds long numbers, and `JSON.stringify` turns some values into `{}` or null: those
// are refused, with what to send instead.

/** A record's value that is the JSON `null`. A value of `null` is a tombstone, which deletes its key in a compacted topic. */
export const JSON_NULL = Object.freeze({ [Symbol.toStringTag]: 'JSON_NULL', toJSON: () => null, toString: () => 'null' });

/** A number that was read with more digits than a double holds. It computes as a number, and is published with all its digits. */
export class ExactNumber extends Number {
  /** @param {string} text */
  constructor(text) {
    super(text);
    /** The number as it was published. @readonly */
    this.text = text;
  }

  /** @returns {unknown} */
  toJSON() {
    return JSON.rawJSON(this.text);
  }
}

/** A double holds every number with fewer digits and a shorter exponent. Looking at each number makes parsing several times slower. */
const LONG_NUMBER = /[\d.]{16}|\d[eE][+-]?\d{3}/;

/** What to send instead of objects whose content JSON leaves out. @type {[Function, string][]} */
const INSTEAD = [
  [Map, 'Object.fromEntries(map)'],
  [Set, '[...set]'],
  [Promise, 'its result, with await'],
  [Error, 'a plain object with its data, such as { message: error.message }'],
  [ArrayBuffer, 'bytes as the whole value, or encode them as a string'],
];

/** Parses JSON. An integer beyond 2^53 becomes a BigInt, and another number that a double would round an ExactNumber. @param {string} text */
export function parse(text) {
  if (!LONG_NUMBER.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, part, /** @type {any} */ context = {}) => (typeof part === 'number' ? exact(part, context.source) : part));
}

/** @param {number} number @param {string} text */
function exact(number, text) {
  if (/^-?\d+$/.test(text)) return Number.isSafeInteger(number) ? number : BigInt(text);
  return digitsOf(String(number)) === digitsOf(text) ? number : new ExactNumber(text);
}

/** Returns the significant digits of a number. @param {string} text */
function digitsOf(text) {
  return /[1-9](\d*[1-9])?/.exec(text.replace(/\.|e.*/gi, ''))?.[0];
}

/** Returns a value as JSON; throws a TypeError for one that has no form there. @param {unknown} value @returns {string} */
export function stringify(value) {
  return JSON.stringify(value, function (name, converted) {
    // A Buffer has already been converted by its `toJSON`, to an object that nobody reads as bytes.
    const part = ArrayBuffer.isView(this[name]) ? this[name] : converted;
    if (typeof part === 'bigint') return JSON.rawJSON(String(part));
    const advice = instead(part, this, name);
    if (advice === undefined) return part;
    const where = name === '' ? '' : ` (${Array.isArray(this) ? `element ${name}` : name})`;
    throw new TypeError(`JSON cannot represent ${kindOf(part ?? this[name])}${where}: send ${advice}`);
  });
}

/** Adds the member `value_text` to each record in a response: its value as the JSON that it was published as. @param {string} response */
export function withValueTexts(response) {
  // Headers are skipped too, because they may have a member of either name.
  const content = /"(value|headers)":/g;
  let [result, done] = ['', 0];
  for (let member = content.exec(response); member; member = content.exec(response)) {
    const end = endOfMember(response, content.lastIndex);
    result += response.slice(done, end);
    if (member[1] === 'value') result += `,"value_text":${JSON.stringify(response.slice(content.lastIndex, end))}`;
    done = end;
    content.lastIndex = end;
  }
  return result + response.slice(done);
}

/** Returns the index of the comma or brace after a member's value. @param {string} text @param {number} start */
function endOfMember(text, start) {
  let [depth, isInString] = [0, false];
  for (let at = start; at < text.length; at += 1) {
    const character = text[at];
    if (character === '\\') at += 1;
    else if (character === '"') isInString = !isInString;
    else if (isInString) continue;
    else if (depth === 0 && (character === ',' || character === '}')) return at;
    else if (character === '{' || character === '[') depth += 1;
    else if (character === '}' || character === ']') depth -= 1;
  }
  return text.length;
}

/**
 * Returns what to send in the place of a value without a form; undefined if it has one. An undefined member of an object has: it is
 * left out, and reads as undefined.
 * @param {unknown} part
 * @param {any} holder
 * @param {string} name
 * @returns {string | undefined}
 */
function instead(part, holder, name) {
  if (part === null) return holder[name] instanceof Date ? 'a valid date' : undefined;
  switch (typeof part) {
    case 'number':
      return Number.isFinite(part) ? undefined : 'null or a string';
    case 'undefined':
      return Array.isArray(holder) ? 'null' : undefined;
    case 'function':
      return 'its return value';
    case 'symbol':
      return 'a string';
    case 'object':
      return isPlain(part) ? undefined : (INSTEAD.find(([kind]) => part instanceof kind)?.[1] ?? insteadOfEmpty(part));
    default:
      return undefined;
  }
}

/** Whether an object is `{}` or a list, of this or another realm. @param {object} part */
function isPlain(part) {
  const prototype = Object.getPrototypeOf(part);
  return prototype === null || Object.getPrototypeOf(prototype) === null || Array.isArray(part);
}

/** @param {object} part */
function insteadOfEmpty(part) {
  if (ArrayBuffer.isView(part)) return 'bytes as the whole value, a string that encodes them, or Array.from(numbers)';
  if (part instanceof Number && !Number.isFinite(Number(part))) return 'null or a string';
  const kept = Object.keys(part).length > 0 || [Number, String, Boolean].some((kind) => part instanceof kind);
  return kept ? undefined : 'a plain object with its data: this one would become {}';
}

/** @param {any} part */
function kindOf(part) {
  if (typeof part === 'function') return `the function ${part.name}`.trim();
  if (typeof part !== 'object' || part === null) return String(part);
  const name = part.constructor?.name ?? 'value';
  return `${/^[AEIOU]/.test(name) ? 'an' : 'a'} ${name}`;
}
