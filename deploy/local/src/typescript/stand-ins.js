// Takes the place of the imports of node/script/js/berth.js, in the copy that Vitest and Jest get. There, `kind` returns its
// argument, so that a test can call its functions. For scenarios, vitest/host.js takes the kinds from `project`, and adds `engine`.

const project = (globalThis[Symbol.for("berth")] ??= { kinds: [] });

export const define = (definition) => (project.kinds.push(definition), definition);
export const isStandard = (value) => value?.["~standard"] !== undefined;
export const adviseSchedule = () => {};
export const markCache = (value) => value;
export const noteRejection = () => project.engine?.noteRejection();

// Berth itself refuses unknown members, when it loads the kinds.
export const members = () => null;
export const checkMembers = () => {};

export class Mistake extends Error {}

export class Rejection {
  constructor(code, detail) {
    this.rejected = code;
    this.detail = String(detail);
  }
}

project.isRejection = (value) => value instanceof Rejection;

export const native = {
  isUniform: true,
  placeOfKind: () => null,
  nextTime(schedule, now) {
    if (project.engine !== undefined) return project.engine.nextTime(schedule, now);
    if (now !== 0) throw new Error(`only Berth computes the times of "${schedule}"; test them in a scenario`);
    return 0;
  },
};
