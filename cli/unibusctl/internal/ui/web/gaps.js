// Finds the times for which a graph has no data, so that it leaves them empty.

/** @import {Point} from "./parts.js" */

/** A reading may come this much later than usual before one counts as missing. */
const tolerance = 1.9;

/**
 * Returns the points with a marker, whose value is NaN, wherever a reading is missing.
 * @param {Point[]} points
 * @param {number} interval the usual time between two readings, in milliseconds
 * @returns {Point[]}
 */
export function withGaps(points, interval) {
  return points.flatMap((point, i) => {
    const previousAt = points[i - 1]?.[0] ?? point[0];
    /** @type {Point} */
    const marker = [previousAt + interval, NaN];
    return point[0] - previousAt > tolerance * interval ? [marker, point] : [point];
  });
}

/** Splits the points at their markers. @param {Point[]} points @returns {Point[][]} */
export function runsOf(points) {
  /** @type {Point[][]} */
  const runs = [[]];
  for (const point of points) {
    if (Number.isNaN(point[1])) runs.push([]);
    else runs[runs.length - 1].push(point);
  }
  return runs.filter(run => run.length > 0);
}
