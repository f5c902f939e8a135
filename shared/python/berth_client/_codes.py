"""Names for the codes of problems. The client itself follows each problem's `retry` and `outcome`."""

import enum


class Code(enum.StrEnum):
    """The values of `Refused.code`, which the manual explains under "Error codes". A later release may add others."""

    BUILDING = "building"
    DELETED = "deleted"
    FORBIDDEN = "forbidden"
    HISTORY_CHANGED = "history-changed"
    IN_PROGRESS = "in-progress"
    INTERNAL = "internal"
    INVALID_REQUEST = "invalid-request"
    KEY_REUSED = "key-reused"
    METHOD_NOT_ALLOWED = "method-not-allowed"
    NO_FEED = "no-feed"
    NO_INDEX = "no-index"
    NOT_ACCEPTABLE = "not-acceptable"
    NOT_FOUND = "not-found"
    OVERLOADED = "overloaded"
    REJECTED = "rejected"
    REPEATED = "repeated"
    REQUEST_TIMEOUT = "request-timeout"
    TOO_BROAD = "too-broad"
    TOO_LARGE = "too-large"
    UNAUTHENTICATED = "unauthenticated"
    UNAVAILABLE = "unavailable"
    UNKNOWN_COMMAND = "unknown-command"
    UNKNOWN_KIND = "unknown-kind"
    UNKNOWN_OUTCOME = "unknown-outcome"
    UNSUPPORTED_MEDIA_TYPE = "unsupported-media-type"
    VERSION_MISMATCH = "version-mismatch"
