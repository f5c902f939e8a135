# Replaces the library's functions that differ from those of jq, and adds some that it lacks. Names that begin with an underscore
# are used by rewrite.rs, or come from natives.rs. This file is not rewritten, so its operators are the library's.

def _slice(whole; $from; $to): whole | if . != null then .[$from:$to] end;
def _optional_slice(whole; $from; $to): whole | if . != null then .[$from:$to]? end;

def have_literal_numbers: true;
def have_decnum: true;
def tonumber: _tonumber;
def tonumber($mark): _local_number($mark);
def toarray: if isarray then . else [.] end;
def add(f): reduce f as $item (null; . + $item) | _whole;
def add: add(.[]);

def setpath($path; $value): _setpath($path; $value);
def delpaths($paths): _delpaths($paths);
def del(f): _delpaths([path(f)]);
def map_values(f): _modify(.[]; f);
def pick(f): reduce path_value(f) as [$path, $value] (null; _setpath($path; $value));
def leaf_paths: paths(. < []);

def from_entries:
    def key: .key // .Key // .name // .Name // error("an entry has no key") | tostring;
    reduce (.[] | {(key): .[if has("value") then "value" else "Value" end]}) as $member ({}; . + $member);
def with_entries(f): to_entries | map(f) | from_entries;

def IN(candidates): . as $wanted | any(candidates; . == $wanted);
def IN(items; candidates): [candidates] as $known | any(items; IN($known[]));
def INDEX(rows; key): [rows | {key: (key | tostring), value: .}] | from_entries;
def INDEX(key): INDEX(.[]; key);
def nth($place; items): if $place < 0 then error("nth takes no negative index") else first(skip($place; items)) end;
def index($part): if . != null then indices($part)[0] end;
def rindex($part): if . != null then indices($part)[-1] end;

def join($separator): _join($separator);
def trimstr($edge): ltrimstr($edge) | rtrimstr($edge);
def todateiso8601: strftime("%Y-%m-%dT%H:%M:%SZ");
def todate: todateiso8601;
def fromdate($format; $zone; $choice): _local_time($format; $zone; $choice);
def fromdate($format; $zone): fromdate($format; $zone; null);

def _replace($old; $new): . / $old | _join($new);
def _row(escape; $separator):
    if isarray | not then error("a row must be an array") end
    | map(if isstring then escape elif . >= [] then error("a cell cannot be an array or object") end)
    | _join($separator);
def @csv: _row("\"" + _replace("\""; "\"\"") + "\""; ",");
def @tsv: _row(_replace("\\"; "\\\\") | _replace("\t"; "\\t") | _replace("\r"; "\\r") | _replace("\n"; "\\n"); "\t");
def @base64d: tostring | rtrimstr("=") | rtrimstr("=") | . + ["", "", "==", "="][length % 4] | decode_base64;

def test($pattern; $flags): _test($pattern; $flags);
def match($pattern; $flags): _match($pattern; $flags)[];
def capture($pattern; $flags): _capture($pattern; $flags)[];
def scan($pattern; $flags): _scan($pattern; "g" + $flags)[];
def split($pattern; $flags): _split($pattern; "g" + $flags);
def splits($pattern; $flags): split($pattern; $flags)[];
def sub($pattern; text; $flags): _sub(text; $pattern; $flags)[];
def gsub($pattern; text; $flags): _sub(text; $pattern; "g" + $flags)[];

# The only argument may also be [pattern, flags].
def test($pattern): ($pattern | toarray) as [$text, $flags] | test($text; $flags);
def match($pattern): ($pattern | toarray) as [$text, $flags] | match($text; $flags);
def capture($pattern): ($pattern | toarray) as [$text, $flags] | capture($text; $flags);
def scan($pattern): scan($pattern; null);
def splits($pattern): splits($pattern; null);
def sub($pattern; text): sub($pattern; text; null);
def gsub($pattern; text): _sub(text; $pattern; "g")[];
