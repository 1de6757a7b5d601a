export type TakenRecord<T = any> = import('./records.js').TakenRecord<T>;
export type Transport = import('./transport.js').Transport;
export type Receipts = Iterable<TakenRecord | string>;
export type Verdict = {
    /**
     * They are finished.
     */
    done?: Receipts;
    /**
     * They failed, and are to be tried again.
     */
    retry?: Receipts;
    /**
     * They are hopeless, and are to be set aside.
     */
    dead?: Receipts;
    /**
     * They are still worked on.
     */
    renew?: Receipts;
    /**
     * They were not begun: they come again at once, and it was no try.
     */
    back?: Receipts;
    /**
     * Why, for `retry` and `dead`.
     */
    reason?: string;
    /**
     * For `retry`: after how long, a day at most. Otherwise it is 1 s, and four times as long after each
     * further failure.
     */
    delayMs?: number;
};
/** The longest wait that brokers take. @type {import('./options.js').Kind} */
export declare const WAIT: import('./options.js').Kind;
/** Thrown by a handler: the record is to be tried again, after `delayMs` if that is given. */
export declare class Retry extends Error {
    delayMs: number | undefined;
    /** @param {string} [reason] @param {{ delayMs?: number }} [when] */
    constructor(reason?: string, when?: {
        delayMs?: number;
    });
}
/** Thrown by a handler: the record is hopeless, and is to be set aside at once. */
export declare class Dead extends Error {
    /** @param {string} [reason] */
    constructor(reason?: string);
}
/**
 * Returns what became of a record whose handler threw this.
 * @param {string} receipt
 * @param {unknown} error
 * @returns {Verdict}
 */
export declare function failed(receipt: string, error: unknown): Verdict;
/** The requests of who works on one topic for a group. */
export declare class Work {
    #private;
    transport: import("./transport.js").Transport;
    topic: string;
    /** How long a worker may be silent about the records that were taken last. */
    ackWaitMs: number;
    /** @param {Transport} transport @param {string} topic @param {string} group @param {string} [consumer] */
    constructor(transport: Transport, topic: string, group: string, consumer?: string);
    /** Returns the same with a transport that picks brokers on its own. */
    fork(): Work;
    /**
     * Waits for records, and says what became of former ones.
     * @param {{ maxRecords?: number, waitMs?: number }} options
     * @param {Verdict} [said]
     * @returns {Promise<TakenRecord[]>}
     */
    take(options: {
        maxRecords?: number;
        waitMs?: number;
    }, said?: Verdict): Promise<TakenRecord[]>;
    /**
     * Says what became of records.
     * @param {Verdict} said
     * @param {{ patienceMs?: number, deadlineMs?: number }} [limits]
     */
    ack(said: Verdict, limits?: {
        patienceMs?: number;
        deadlineMs?: number;
    }): Promise<void>;
    /** Tells a person of records whose workers said too late what became of them. @param {string[]} receipts */
    sayExpired(receipts: string[]): void;
    /** @param {string} line */
    say(line: string): void;
}
