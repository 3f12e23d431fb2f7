// Formats sizes, durations and times.

/**
 * A size with PostgreSQL's units, which are powers of 1024.
 * @param {number} count
 */
export function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, count)) / 10));
  const value = count / 1024 ** power;
  return `${value.toFixed(power > 0 && value < 10 ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.floor(seconds))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

/**
 * A time in the browser's zone, such as `2026-01-31 03:04:05 UTC`. Text that is no time is returned as it is.
 * @param {string | number} at
 */
export function time(at) {
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return String(at);
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60000).toISOString();
  const zone = new Intl.DateTimeFormat("en", { timeZoneName: "short" }).formatToParts(date).at(-1)?.value;
  return `${local.slice(0, 10)} ${local.slice(11, 19)} ${zone}`;
}

/**
 * @param {string} at
 * @param {number} now
 */
export function ago(at, now) {
  const elapsed = now - Date.parse(at);
  return Number.isNaN(elapsed) ? "at an unknown time" : `${duration(elapsed / 1000)} ago`;
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Joins the parts that are present.
 * @param {(string | false | null | undefined)[]} parts
 */
export function joined(...parts) {
  return parts.filter(Boolean).join(" · ");
}
