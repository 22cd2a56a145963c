// Smooth movement between the five updates that the page gets in a second.

const GLIDE_MS = 240; // a little more than the time between two updates, so that a late one causes no halt
const PREDICTION_MS = 1000; // as on the devices: a walker's direction says little beyond that

/** A list of numbers, such as a position, that follows its updates without jumps. Times are milliseconds. */
export class Glide {
  values = [];

  /** Move towards `values`. With `rates` per second, they held at the time `at` and are predicted from there. */
  aim(values, now, rates = [], at = now) {
    const shown = this.values.length === values.length ? this.at(now) : null;
    Object.assign(this, { values, rates, since: at, aimed: now, offsets: [] });
    const predicted = this.at(now);
    this.offsets = shown?.map((value, index) => value - predicted[index]) ?? [];
  }

  /** Return the numbers to show at a time. */
  at(now) {
    const seconds = Math.min(Math.max(now - this.since, 0), PREDICTION_MS) / 1000;
    const left = Math.max(1 - (now - this.aimed) / GLIDE_MS, 0);
    return this.values.map((value, index) => value + (this.rates[index] ?? 0) * seconds + (this.offsets[index] ?? 0) * left);
  }

  /** Return whether the numbers still change at a time. */
  moves(now) {
    return (now - this.aimed < GLIDE_MS && this.offsets.some(Boolean)) || (now - this.since < PREDICTION_MS && this.rates.some(Boolean));
  }
}
