// Lists one page of the keys with a prefix. The keys below a further "/" form one folder, which is
// skipped with a new request, so the cost depends on the page and not on the number of keys.

import { prefixEnd } from "./bytes.js";
import { read } from "./store.js";

const PAGE_ENTRIES = 50;

// Returns the folder of `key` below `prefix`, or "". A leading "/" is not a folder of its own.
export const folderOf = (key, prefix) => key.slice(0, key.indexOf("/", prefix.length || 1) + 1);

const within = (ranges, from, to) =>
  ranges.map(one => ({ from: one.from > from ? one.from : from, to: one.to < to ? one.to : to })).filter(one => one.from < one.to);

// Yields { name, keys, pair } for a key, and { name, keys } for each part of a folder.
async function* parts({ from, to }, folderOfKey, options, signal) {
  let skipped = null;  // its `keys` count up to the end of the range, until the next response tells the rest
  while (from < to) {
    const { pairs, count, more } = await read({ from, to }, { ...options, keys_only: true, limit: PAGE_ENTRIES + 1 }, signal);
    if (skipped) yield { ...skipped, keys: skipped.keys - count };
    skipped = null;
    for (const [i, pair] of pairs.entries()) {
      const name = folderOfKey(pair.key);
      if (name && more && pairs.at(-1).key.startsWith(name)) { skipped = { name, keys: count - i }; break; }
      yield name ? { name, keys: 1 } : { name: pair.key, keys: 1, pair };
    }
    if (!more) return;
    from = skipped ? prefixEnd(skipped.name) : pairs.at(-1).key + "\0";
  }
  if (skipped) yield skipped;
}

// Returns the `entries` from the key `start` on, the start of the `next` page if there is one, and the
// `total` number of readable keys with the prefix. All are of one `revision`.
export async function listPage({ prefix, start, hasFolders, mayBeStale }, readable, signal) {
  const ranges = within(readable, prefix, prefixEnd(prefix)), entries = [];
  let total = 0, options = { serializable: mayBeStale };
  for (const range of ranges) {
    const { count, revision } = await read(range, { ...options, count_only: true }, signal);
    total += count;
    options = { revision, serializable: true };  // the member has this revision, so no quorum need confirm it again
  }
  const page = { entries, total, revision: options.revision };
  for (const range of within(ranges, start, prefixEnd(prefix))) {
    for await (const part of parts(range, key => hasFolders && folderOf(key, prefix), options, signal)) {
      if (part.name === entries.at(-1)?.name) entries.at(-1).keys += part.keys;
      else if (entries.length < PAGE_ENTRIES) entries.push(part);
      else return { ...page, next: part.name };
    }
  }
  return page;
}
