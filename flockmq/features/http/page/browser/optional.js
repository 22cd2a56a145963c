// The panels of optional features. Their scripts run before main.js, and each adds a function that creates its panel.
// That function gets `{ at, fleet, map }`. The panel may have the methods `enter(reader)` and `pause(isPaused)`,
// and `update(fleet)`, which is called when a section of the feed in its list `needs` has changed.

export const optionalPanels = [];
