// The status page. Each imported module runs one part of it.

import "./sign-in.js";
import "./member.js";
