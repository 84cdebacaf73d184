// Keys and values are arbitrary bytes. They are held as strings with one character per byte, which
// compare as keys do. This module turns them into text that is safe to show, and back.

// Sorts after every key, so it is the end of an unbounded range.
export const END = "\u0100";
const INDENT_MAX = 32;
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
// A byte that is not printable ASCII, together with the rest of its UTF-8 sequence.
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]/g;
const INVISIBLE = /[\p{C}\p{Z}]/u;

const hex = (number, digits) => number.toString(16).padStart(digits, "0");
export const toArray = bytes => Uint8Array.from({ length: bytes.length }, (_, i) => bytes.charCodeAt(i));
export const fromText = text => Array.from(new TextEncoder().encode(text), byte => String.fromCharCode(byte)).join("");
export const percentEncoded = bytes => bytes.replace(/[^\w./-]/g, byte => `%${hex(byte.charCodeAt(0), 2)}`);

// Returns null unless the bytes are valid UTF-8.
function decoded(bytes) {
  try { return decoder.decode(toArray(bytes)); } catch { return null; }
}

// Invalid and invisible characters become Go's escapes, as in troupectl, except those in `keep`.
const escaped = (bytes, keep = "") => bytes.replace(SEQUENCE, sequence => {
  const char = sequence.length > 1 ? decoded(sequence) : null;
  if (char === null) return keep.includes(sequence) ? sequence : [...sequence].map(byte => `\\x${hex(byte.charCodeAt(0), 2)}`).join("");
  const point = char.codePointAt(0);
  return !INVISIBLE.test(char) ? char : point > 0xffff ? `\\U${hex(point, 8)}` : `\\u${hex(point, 4)}`;
});

// A key as text. `parseKey` is its inverse.
export const keyText = key => escaped(key.replaceAll("\\", "\\\\"));
export const parseKey = text => fromText(text).replace(/\\(\\|x[\da-fA-F]{2}|u[\da-fA-F]{4}|U00(?:0[\da-fA-F]|10)[\da-fA-F]{4})/g, (_, escape) => {
  const number = parseInt(escape.slice(1), 16);
  return escape === "\\" ? escape : escape[0] === "x" ? String.fromCharCode(number) : fromText(String.fromCodePoint(number));
});
export const shortKey = (key, length) => key.length > length ? `${keyText(key.slice(0, length))}…` : keyText(key);

// The first key after all that have this prefix.
export function prefixEnd(prefix) {
  let length = prefix.length;
  while (prefix[length - 1] === "\xff") length--;
  return length ? prefix.slice(0, length - 1) + String.fromCharCode(prefix.charCodeAt(length - 1) + 1) : END;
}

export function isJson(bytes) {
  const text = decoded(bytes);
  try { JSON.parse(text ?? ""); } catch { return false; }
  return true;
}
export const isText = bytes => !/[\0-\x08\x0e-\x1a]/.test(bytes) && decoded(bytes) !== null;

// Changes only the white space. Parsing and printing would round large numbers and drop repeated names.
function indented(json) {
  let depth = 0;
  const line = () => "\n" + "  ".repeat(Math.min(depth, INDENT_MAX));
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|[ \t\r\n]+/g, token => {
    if (token === "{" || token === "[") { depth++; return token + line(); }
    if (token === "}" || token === "]") { depth--; return line() + token; }
    return token === "," ? token + line() : token === ":" ? ": " : token.trim() && token;
  });
}

const hexDump = bytes => (bytes.match(/[^]{1,16}/g) ?? []).map((row, i) =>
  `${hex(16 * i, 8)}  ${[...row].map(byte => hex(byte.charCodeAt(0), 2)).join(" ").padEnd(47)}  ${row.replace(/[^ -~]/g, ".")}`).join("\n");

// The ways to show a value, or the first part of one.
export const FORMATS = { text: bytes => escaped(bytes, "\n\t"), JSON: bytes => escaped(indented(bytes), "\n"), hex: hexDump };
