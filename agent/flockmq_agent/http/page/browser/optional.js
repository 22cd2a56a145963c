// The panels of optional features. Their scripts run before main.js, and each adds a function that creates its panel.
// That function gets `{ at, fleet, map }`. The panel has the methods `enter(reader)` and `pause(isPaused)`.

export const optionalPanels = [];
