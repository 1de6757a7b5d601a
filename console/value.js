// Keys and values that are not text.

/** The most bytes that a dump shows. */
export const DUMP_BYTES_MAX = 4_096;
/** Control characters other than tabs and line breaks, which a browser draws as empty boxes. */
const UNPRINTABLE = /[^\P{Cc}\t\n\r]/u;

/** Returns the bytes of a record's key or value, unless it can be shown as text. @param {string} json @param {string} [encoding] */
export function bytesOf(json, encoding) {
  if (json[0] !== '"') return undefined;
  const text = JSON.parse(json);
  if (encoding) return Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
  // A binary value is often valid UTF-8 by chance. Escape sequences are common in logs, which are text.
  return UNPRINTABLE.test(text.replaceAll('\x1b[', '')) ? new TextEncoder().encode(text) : undefined;
}

/** @param {Uint8Array} bytes */
export const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');

/** @param {Uint8Array} bytes */
export const base64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));

/** Parses bytes as they are listed (`00 2a`), or after `0x`. Returns nothing for any other text. @param {string} text */
export function parseHex(text) {
  const digits = /^(?:0x((?:[\da-f]{2})+)|([\da-f]{2}(?: [\da-f]{2})+))$/i.exec(text.trim());
  const pairs = (digits?.[1] ?? digits?.[2])?.match(/\w\w/g);
  return pairs ? Uint8Array.from(pairs, (pair) => Number.parseInt(pair, 16)) : undefined;
}

/** Returns bytes as lines of sixteen, with what of them is text. @param {Uint8Array} bytes */
export function dump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, DUMP_BYTES_MAX); at += 16) {
    const some = bytes.subarray(at, at + 16);
    const text = String.fromCharCode(...some).replace(/[^ -~]/g, '·');
    lines.push(`${at.toString(16).padStart(4, '0')}  ${hex(some).padEnd(47)}  ${text}`);
  }
  return lines.join('\n') + (bytes.length > DUMP_BYTES_MAX ? `\n… ${bytes.length} bytes` : '');
}

/** Returns the schema id of a value in Confluent's framing: a zero byte, then the id in four bytes. @param {Uint8Array} bytes */
export const schemaId = (bytes) => (bytes.length >= 5 && bytes[0] === 0 ? new DataView(bytes.buffer, bytes.byteOffset).getUint32(1) : undefined);
