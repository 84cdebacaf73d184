// The status page. Each imported module runs one part of it; cluster.js holds their shared state.

import "./sign-in.js";
import "./sections.js";
import "./findings.js";
import "./vitals.js";
import "./summary.js";
import "./member-ring.js";
import "./actor-diagram.js";
import "./member-tables.js";
import "./history-charts.js";
import "./events.js";
import "./requests.js";
import "./space.js";
import "./key-browser.js";
import "./detail.js";
import "./faults.js";
import "./debugger.js";
import "./keyboard.js";
