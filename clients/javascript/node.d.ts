// The parts of Node that src/testing.js uses. The package is compiled when it is installed from a checkout, where @types/node is
// not available.

interface NodeEmitter {
  on(event: string, listener: (value: unknown) => void): void;
}

declare module 'node:child_process' {
  export function spawn(
    program: string,
    args: string[],
    options: { env: Record<string, string | undefined> },
  ): NodeEmitter & { stdout: NodeEmitter; stderr: NodeEmitter; kill(): boolean };
}

declare module 'node:fs/promises' {
  export function mkdtemp(prefix: string): Promise<string>;
  export function rm(path: string, options: { recursive: boolean; force: boolean }): Promise<void>;
}

declare module 'node:os' {
  export function tmpdir(): string;
}

declare module 'node:path' {
  export function join(...parts: string[]): string;
}

declare module 'node:process' {
  export const env: Record<string, string | undefined>;
}

declare module 'node:readline' {
  export function createInterface(input: NodeEmitter): NodeEmitter;
}
