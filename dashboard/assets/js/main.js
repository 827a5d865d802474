// @ts-check
/** Starts the modules. Every page also works without them, but then has no live updates or shortcuts. */
import { start as startActions } from "./actions.js";
import { start as startCharts } from "./chart.js";
import { start as startGraph } from "./graph.js";
import { start as startKeys } from "./keys.js";
import { start as startLive } from "./live.js";
import { start as startOnce } from "./once.js";
import { start as startTable } from "./table.js";
import { start as startTheme } from "./theme.js";
import { start as startTimes } from "./time.js";

document.documentElement.classList.add("js");
startTheme();
startTimes();
startOnce();
startActions();
startTable();
startCharts();
startGraph();
startKeys();
startLive();
