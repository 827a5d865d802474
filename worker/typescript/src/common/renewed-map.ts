// A map for entries that come and go all the time, such as one for each running job.

/**
 * V8 replaces the table of a `Map` or `Set` after some deletions, and the old table still refers to its entries. Once a
 * table is in the old generation, its successors keep all later entries alive until a full collection, so the garbage
 * collector promotes every one of them. A copy of the map begins in the young generation again.
 */
export class RenewedMap<Key, Value> {
  #map = new Map<Key, Value>();
  #deletions = 0;

  get size(): number {
    return this.#map.size;
  }

  get(key: Key): Value | undefined {
    return this.#map.get(key);
  }

  set(key: Key, value: Value): void {
    this.#map.set(key, value);
  }

  delete(key: Key): boolean {
    if (!this.#map.delete(key)) return false;
    // On average, this copies one entry for each deletion.
    if (++this.#deletions >= this.#map.size) {
      this.#map = new Map(this.#map);
      this.#deletions = 0;
    }
    return true;
  }

  /** Returns a copy, because an iterator would not follow a renewal. */
  values(): Value[] {
    return [...this.#map.values()];
  }
}
