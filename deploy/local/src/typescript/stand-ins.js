// Takes the place of the imports of node/script/js/berth.js, in the copy that Vitest and Jest get. There, `kind` returns its
// argument, so that a test can call its functions.

export const define = (definition) => definition;
export const isStandard = (value) => value?.["~standard"] !== undefined;
export const noteRejection = () => {};

export class Rejection {
  constructor(code, detail) {
    this.rejected = code;
    this.detail = String(detail);
  }
}

export const native = {
  placeOfKind: () => null,
  nextTime(schedule, now) {
    if (now !== 0) throw new Error(`only Berth computes the times of "${schedule}"; test them with \`berth test\``);
  },
};
