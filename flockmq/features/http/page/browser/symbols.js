// The shapes and colours of marks. A shape is a list of `[x, y]` around the origin, with y pointing down.

const COLOURS = ["soft", "violet", "note", "pink", "olive"];
export const CLASSES_MAX = 40; // so many have a symbol of their own, and are listed; the first eight differ in shape

/** Return a list of x and y as a list of `[x, y]`. */
export const pairs = (numbers) => Array.from({ length: numbers.length / 2 }, (_, at) => numbers.slice(2 * at, 2 * at + 2));

/** Return a shape whose corners take turns at the `radii`. It is turned clockwise by `turn` corners. */
const regular = (corners, turn, ...radii) => Array.from({ length: corners }, (_, at) => {
  const [angle, radius] = [(2 * Math.PI * (at + turn)) / corners, radii[at % radii.length]];
  return [radius * Math.sin(angle), -radius * Math.cos(angle)];
});

const SHAPES = [[4, 0.5, 1.3], [3, 0, 1.45], [10, 0, 1.5, 0.7], [4, 0, 1.3], [3, 0.5, 1.45], [8, 0, 1.55, 0.6], [6, 0.5, 1.15], [16, 0, 1.4, 0.8]].map((each) => regular(...each));
const PERSON = { shape: regular(20, 0, 1), colour: "accent" };
export const ROBOT = { shape: pairs([1.9, 0, -1.3, 1.35, -0.6, 0, -1.3, -1.35]), colour: "good" };
export const CAMERA = { shape: pairs([-1, -0.75, 0.45, -0.75, 0.45, -0.25, 1.3, -0.75, 1.3, 0.75, 0.45, 0.25, 0.45, 0.75, -1, 0.75]), colour: "text" };
export const STRIKE = { shape: pairs([-1.5, 1.3, 1.3, -1.5, 1.5, -1.3, -1.3, 1.5]), colour: "soft" }; // across a dismissed target

const given = new Map([["person", PERSON]]);

/** Return the `{shape, colour}` of a class of objects, which it keeps while the page is open. */
export function symbolOf(kind) {
  if (given.has(kind)) return given.get(kind);
  const at = given.size - 1;
  const symbol = { shape: SHAPES[at % SHAPES.length], colour: COLOURS[at % COLOURS.length] };
  if (at < CLASSES_MAX - 1) given.set(kind, symbol);
  return symbol;
}
