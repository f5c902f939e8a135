// The entry point of the package. index.d.ts declares and documents what it exports.

export { connect } from "./client.js";
export {
  BerthError, MisconfiguredError, NotSentError, RefusedError, UnavailableError, UnknownOutcomeError, UserChangedError,
} from "./errors.js";
export { watchHistory } from "./history.js";
export { parseJson, stringifyJson } from "./json.js";
export { watchPages } from "./pages.js";
export { watchBroadcasts, watchPresence } from "./presence.js";
