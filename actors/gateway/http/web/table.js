// Tables whose columns explain themselves, in a tooltip and in a glossary below the table.

import { classes, make, update } from "./dom.js";

// A column is { head, help, cell(row), kind }. `kind` holds CSS classes: "n" for numbers, and
// "more" for a column that narrow screens omit. Returns a function that shows a list of rows.
export function explainedTable(container, bodyId, columns) {
  const heads = columns.map(({ head, help, kind }) => make("th", head, { scope: "col", title: help, class: kind }));
  const body = make("tbody", null, { id: bodyId, "data-private": "" });
  const glossary = make("dl", columns.map(({ head, help }) => make("div", [make("dt", head), make("dd", help)])));
  container.append(
    make("div", make("table", [make("thead", make("tr", heads)), body]), { class: "scroll" }),
    make("details", [make("summary", "What the columns mean"), glossary], { class: "glossary" }));
  return (rows, rowClass = () => "") => update(body, rows.map(row => make("tr",
    columns.map(({ head, cell, kind }) => make("td", cell(row), { class: classes(kind), "data-label": head })),
    { class: classes(rowClass(row)) })));
}

// A table of fixed text, with the same column definitions.
export function plainTable(columns, rows) {
  const heads = columns.map(({ head, help, kind }) => make("th", head, { scope: "col", title: help, class: kind }));
  const lines = rows.map(row => make("tr", columns.map(({ cell, kind }) => make("td", cell(row), { class: kind }))));
  return [
    make("div", make("table", [make("thead", make("tr", heads)), make("tbody", lines)]), { class: "scroll" }),
    make("p", columns.map(({ head, help }) => [make("b", head), `: ${help} `]), { class: "note" }),
  ];
}
