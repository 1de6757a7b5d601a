/** Renews the records that a worker has, each every third of the time in which it must be heard of. */
export declare class Renewals {
    #private;
    /** @param {import('./work.js').Work} work @param {number} workMaxMs */
    constructor(work: import('./work.js').Work, workMaxMs: number);
    /** Renews a record from now on: it is worked on. @param {string} receipt @param {number} ackWaitMs */
    begin(receipt: string, ackWaitMs: number): void;
    /**
     * Stops to renew a record; returns whether it still was this worker's, as far as known.
     * @param {string} receipt
     * @param {boolean} hasFailed
     */
    end(receipt: string, hasFailed: boolean): Promise<boolean>;
}
