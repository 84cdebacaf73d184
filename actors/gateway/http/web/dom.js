// Builds DOM nodes. Text is always set as text, so names and keys can never become markup.

export const $ = id => document.getElementById(id);

export const make = (tag, text, attributes = {}) => {
  const made = document.createElement(tag);
  if (text !== undefined && text !== null) made.textContent = text;
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
};

export function grid(heads, rows) {  // a trailing dot in a heading marks a numeric column
  const table = make("table"), body = make("tbody"), head = make("tr"), top = make("thead");
  const sides = heads.map(title => title.endsWith(".") ? { class: "n" } : {});
  heads.forEach((title, i) => head.append(make("th", title.replace(".", ""), { scope: "col", ...sides[i] })));
  for (const row of rows) {
    const line = make("tr"); row.forEach((value, i) => line.append(make("td", value, sides[i]))); body.append(line);
  }
  top.append(head); table.append(top, body);
  const box = make("div", null, { class: "scroll" }); box.append(table);
  return box;
}
