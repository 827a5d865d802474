// Helpers for arrays.

export const sum = (numbers: number[]): number => numbers.reduce((total, number) => total + number, 0);

export function* chunksOf<Item>(items: Item[], size: number): Generator<Item[]> {
  for (let at = 0; at < items.length; at += size) yield items.slice(at, at + size);
}
