// Force-directed graph layout: places linked devices near each other, so that lines seldom cross.
//
// Springs and repulsion (Fruchterman and Reingold 1991), starting from a circle in the order of a walk along the links.
// The same fleet gets the same positions in every browser. Takes 20 ms for 100 devices.

const STEPS = 250;
const WORK_MAX = 4e6; // budget of pairwise comparisons: larger fleets get fewer steps

/** Return the position of each device, with coordinates from 0 to 1. */
export function arrange(devices, links) {
  const [largest = [], ...others] = groups(devices, links);
  const order = [largest, ...others].flat();
  const total = order.length;
  const index = new Map(order.map((name, at) => [name, at]));
  const edges = links.map(([a, b]) => [index.get(a), index.get(b)]).filter(([a, b]) => a != null && b != null);
  // Tie disconnected groups to the largest one, or repulsion would push them into a corner.
  for (const [at, [first]] of others.entries()) edges.push([index.get(first), Math.floor((at * largest.length) / others.length)]);
  const x = order.map((_, at) => Math.cos(((at + 0.25) / total) * 2 * Math.PI));
  const y = order.map((_, at) => Math.sin(((at + 0.25) / total) * 2 * Math.PI));
  const ideal = 1.6 / Math.sqrt(total);
  const steps = Math.min(STEPS, Math.ceil(WORK_MAX / (total * total)));
  for (let step = 0; step < steps; step++) {
    const most = 0.15 * (1 - step / steps);
    const moveX = new Float64Array(total);
    const moveY = new Float64Array(total);
    for (let a = 0; a < total; a++) {
      for (let b = a + 1; b < total; b++) {
        const [dx, dy] = [x[a] - x[b], y[a] - y[b]];
        const force = (ideal * ideal) / (dx * dx + dy * dy + 1e-4);
        moveX[a] += dx * force;
        moveY[a] += dy * force;
        moveX[b] -= dx * force;
        moveY[b] -= dy * force;
      }
      moveX[a] -= x[a] * 0.05;
      moveY[a] -= y[a] * 0.05;
    }
    for (const [a, b] of edges) {
      const [dx, dy] = [x[a] - x[b], y[a] - y[b]];
      const force = Math.hypot(dx, dy) / ideal / 2;
      moveX[a] -= dx * force;
      moveY[a] -= dy * force;
      moveX[b] += dx * force;
      moveY[b] += dy * force;
    }
    for (let at = 0; at < total; at++) {
      const length = Math.hypot(moveX[at], moveY[at]) || 1;
      const factor = Math.min(length, most) / length;
      x[at] += moveX[at] * factor;
      y[at] += moveY[at] * factor;
    }
  }
  return spread(order, x, y);
}

/** Fit the layout to the unit square with its longest side horizontal, but keep the shape of an almost linear fleet. */
function spread(order, x, y) {
  const total = order.length;
  const [meanX, meanY] = [x, y].map((all) => all.reduce((sum, one) => sum + one, 0) / total);
  let [xx, yy, xy] = [0, 0, 0];
  for (let at = 0; at < total; at++) {
    const [dx, dy] = [x[at] - meanX, y[at] - meanY];
    [xx, yy, xy] = [xx + dx * dx, yy + dy * dy, xy + dx * dy];
  }
  const turn = -Math.atan2(2 * xy, xx - yy) / 2;
  const [cos, sin] = [Math.cos(turn), Math.sin(turn)];
  for (let at = 0; at < total; at++) [x[at], y[at]] = [x[at] * cos - y[at] * sin, x[at] * sin + y[at] * cos];
  const [left, right] = [Math.min(...x), Math.max(...x)];
  const [top, bottom] = [Math.min(...y), Math.max(...y)];
  const size = Math.max(right - left, bottom - top) || 1;
  const [width, height] = [Math.max(right - left, size / 2), Math.max(bottom - top, size / 2)];
  return new Map(order.map((name, at) => [name, [
    0.5 + (x[at] - (left + right) / 2) / width,
    0.5 + (y[at] - (top + bottom) / 2) / height,
  ]]));
}

/** Return the connected components, largest first. Where possible, each device follows one that it is linked to. */
function groups(devices, links) {
  const beside = new Map(devices.map((name) => [name, []]));
  for (const [a, b] of links) {
    beside.get(a)?.push(b);
    beside.get(b)?.push(a);
  }
  const seen = new Set();
  const follow = (name) => {
    const group = [];
    for (const stack = [name]; stack.length; ) {
      const next = stack.pop();
      if (seen.has(next) || !beside.has(next)) continue;
      seen.add(next);
      group.push(next);
      stack.push(...beside.get(next).sort().reverse());
    }
    return group;
  };
  return devices.map(follow).filter((group) => group.length).sort((a, b) => b.length - a.length);
}
