/** The code of `thread/main.ts` and its imports as one script. `build.js` generates this module. */
export declare const THREAD_SOURCE: string;
