"""Scripts that measure a page in the browser: how much its layout shifts, and how well its texts can be read."""

WATCH_SHIFTS = """
window.shifted = 0;
window.shifts = new PerformanceObserver((list) => list.getEntries().forEach((each) => (window.shifted += each.value)));
window.shifts.observe({ type: "layout-shift", buffered: true });
"""
"""To run before the page's own scripts."""

SHIFTED = """async () => {
  for (const _ of [1, 2]) await new Promise(requestAnimationFrame);
  return window.shifts.takeRecords().reduce((sum, each) => sum + each.value, window.shifted);
}"""
"""Returns the sum of all shifts, which is at least the Web Vitals' cumulative layout shift."""

CONTRASTS = """() => {
  const parse = (colour) => [...colour.match(/[\\d.]+/g).map(Number), 1].slice(0, 4);
  const over = (top, alpha, below) => below.map((part, at) => top[at] * alpha + part * (1 - alpha));
  const linear = (part) => (part <= 10.31 ? part / 3294.6 : ((part / 255 + 0.055) / 1.055) ** 2.4);
  const luminance = ([r, g, b]) => 0.2126 * linear(r) + 0.7152 * linear(g) + 0.0722 * linear(b);
  const found = [];
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const { data, parentElement } = texts.currentNode;
    if (!data.trim() || !parentElement.checkVisibility({ visibilityProperty: true })) continue;
    const layers = [];
    for (let each = parentElement; each; each = each.parentElement) layers.unshift(getComputedStyle(each));
    let [ground, opacity] = [[255, 255, 255], 1];
    for (const style of layers) {
      const colour = parse(style.backgroundColor);
      opacity *= style.opacity;
      ground = over(colour, colour[3] * opacity, ground);
    }
    const ink = parse(layers.at(-1).color);
    const [low, high] = [over(ink, ink[3] * opacity, ground), ground].map(luminance).sort((a, b) => a - b);
    found.push([(high + 0.05) / (low + 0.05), data]);
  }
  return found.sort(([a], [b]) => a - b);
}"""
"""Returns each visible text with its contrast by WCAG 2, the lowest first."""

CLIPPED = """(root) => [root, ...root.querySelectorAll("*")]
  .filter((each) => getComputedStyle(each).overflowY !== "visible" && each.scrollHeight > each.clientHeight + 1)
  .map((each) => each.textContent)"""
"""Returns the texts of an element and its descendants whose lower end is cut off, or hidden by scrolling."""

RECORD_TEXTS = """
window.drawn = "";
CanvasRenderingContext2D.prototype.fillText = (text) => (window.drawn += ` ${text}`);
"""
"""To run before the page's own scripts. It collects the texts of all canvases in `drawn`."""
