// Lays out a squarified treemap (Bruls, Huizing and van Wijk, 2000).

// The worst aspect ratio in a row of areas, largest first, that is laid along a side.
const worst = (row, side) => {
  const sum = row.reduce((a, b) => a + b), scale = (side / sum) ** 2;
  return Math.max(scale * row[0], 1 / (scale * row.at(-1)));
};

// Returns a rectangle { x, y, width, height } for each size. Sizes are positive, largest first.
export function squarify(sizes, width, height) {
  const total = sizes.reduce((a, b) => a + b, 0), areas = sizes.map(size => size * width * height / total);
  const rectangles = [];
  for (let x = 0, y = 0; areas.length;) {
    const isWide = width - x >= height - y, side = isWide ? height - y : width - x, row = [areas.shift()];
    while (areas.length && worst([...row, areas[0]], side) <= worst(row, side)) row.push(areas.shift());
    const thickness = row.reduce((a, b) => a + b) / side;
    let offset = 0;
    for (const area of row) {
      const length = area / thickness;
      rectangles.push(isWide ? { x, y: y + offset, width: thickness, height: length }
        : { x: x + offset, y, width: length, height: thickness });
      offset += length;
    }
    if (isWide) x += thickness; else y += thickness;
  }
  return rectangles;
}
