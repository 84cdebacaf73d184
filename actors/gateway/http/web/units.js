// Formats durations, sizes and times, in the same way as observe/units.py.

const digits = value => value < 99.95 ? value.toFixed(1) : value.toFixed(0);
export const duration = ns => {
  if (ns === null || ns === undefined) return "";
  for (const [size, unit, part, smaller] of [[86400e9, "d", 3600e9, "h"], [3600e9, "h", 60e9, "min"], [60e9, "min", 1e9, "s"]])
    if (ns >= Math.max(size, 120e9)) {
      const rest = Math.floor(ns % size / part);
      return `${Math.floor(ns / size)} ${unit}${rest ? ` ${rest} ${smaller}` : ""}`;
    }
  for (const [size, unit] of [[1e9, "s"], [1e6, "ms"], [1e3, "µs"]]) if (ns / size >= .9995) return `${digits(ns / size)} ${unit}`;
  return ns + " ns";
};
export const bytes = count => {
  if (count < 1024) return `${Math.round(count)} B`;
  const unit = ["KiB", "MiB", "GiB", "TiB"].find(one => (count /= 1024) < 999.5 || one === "TiB");
  return `${digits(count)} ${unit}`;
};
export const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
const two = number => String(number).padStart(2, "0");
export const clock = (ts, fine = false) => {
  const at = new Date(ts * 1000), time = at.toTimeString().slice(0, 8);
  return fine ? time + (ts % 1).toFixed(6).slice(1) : time;
};
export const when = ts => {  // includes the date unless it is today
  const at = new Date(ts * 1000);
  const day = at.toDateString() === new Date().toDateString() ? "" : `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} `;
  return day + clock(ts);
};
export const number = value => value === null || value === undefined ? "–" : value.toLocaleString("en-US");
export const share = fraction => `${Math.round(fraction * 100)} %`;
export const seconds = value => duration(Math.round(value * 1e9));
// Shortens a name in the middle, because the names of members often differ only at their end.
export const shortened = (text, length) => text.length <= length ? text : `${text.slice(0, length - 5)}…${text.slice(-4)}`;
