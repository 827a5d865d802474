// Defines budgets and the costs of steps.

import { quote, tagOf } from "../common.js";

/** The server's limit for an amount. */
const AMOUNT_MAX = 1e12;

/** The rate or rates of each unit, such as `{ requests: ["500/min", "10000/d"], tokens: "200000/min" }`. */
export type Rates = Readonly<Record<string, string | readonly string[]>>;

/** The amount of each unit, such as `{ requests: 1, tokens: 4000 }`. */
export type Amounts = Readonly<Record<string, number>>;

/** The used amount of each unit. A unit with `undefined` or `null` keeps its estimate. */
export type UsedAmounts = Readonly<Record<string, number | null | undefined>>;

/** The options of {@link Windlass.budget}. */
export interface BudgetOptions {
  /** The rates that each group of jobs has for itself. The jobs without a group count as one group. */
  perGroup?: Rates | undefined;
}

/** The amounts that one call of a step's function draws from a budget. {@link Budget.cost} returns it. */
export interface Cost {
  /** The name of the budget. */
  readonly budget: string;
  /** The estimated amounts. */
  readonly amounts: Amounts;
}

/** A named set of rates that the steps of all queues share. {@link Windlass.budget} returns it. */
export interface Budget {
  /** The name of the budget. */
  readonly name: string;
  /** Returns the value for the option `cost` of a step. It throws for a negative or infinite amount. */
  cost(amounts: Amounts): Cost;
}

export function budgetNamed(name: string): Budget {
  return { name, cost: (amounts) => checkedCost({ budget: name, amounts }) };
}

export function checkedCost(cost: Cost): Cost {
  if (typeof cost?.budget !== "string")
    throw new TypeError("cost must come from a budget, as in shop.cost({ points: 10 })");
  return { budget: cost.budget, amounts: checkedAmounts(cost.amounts) };
}

export function checkedAmounts(amounts: Amounts): Amounts {
  const entries = tagOf(amounts) === "Object" ? Object.entries(amounts) : [];
  if (entries.length === 0) throw new TypeError("give the amount of at least one unit, as in { tokens: 4000 }");
  for (const [unit, amount] of entries) {
    if (typeof amount !== "number" || !(amount >= 0 && amount <= AMOUNT_MAX))
      throw new TypeError(
        `${unit} must be a number from 0 to 10^12, not ${typeof amount === "string" ? quote(amount) : amount}`,
      );
  }
  return Object.fromEntries(entries);
}
