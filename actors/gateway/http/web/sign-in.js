// The sign-in form, which replaces the page while the member refuses its requests.

import { fetchJson, onSignOut, session, signIn, signOut } from "./api.js";
import { fromText } from "./bytes.js";
import { $, update } from "./dom.js";

const SIGN_IN_TIMEOUT_MS = 30000;

function showForm(locked) {
  $("sign-in").hidden = !locked;
  $("sign-out").hidden = locked;
}
onSignOut(reason => {
  showForm(true);
  update($("refusal"), reason); update($("status"), "signed out");
  update($("certificate-user"), session.certificateUser); $("by-certificate").hidden = !session.certificateUser;
  $("unencrypted").hidden = isSecureContext; $("password").focus();
});
$("sign-out").onclick = () => signOut("");
$("use-certificate").onclick = () => {
  showForm(false); update($("status"), "signed in");
  signIn({}, { name: session.certificateUser, token: "", byCertificate: true }, true);
};
$("sign-in").onsubmit = async event => {
  event.preventDefault();
  const login = { name: $("user").value, password: $("password").value, token: $("token").value.trim() };
  const headers = { Authorization: login.token ? "Bearer " + login.token : "Basic " + btoa(fromText(`${login.name}:${login.password}`)) };
  $("refusal").textContent = $("password").value = $("token").value = "";
  const refusal = await fetchJson("faults", { headers }, SIGN_IN_TIMEOUT_MS).then(() => null, error => error);
  const keysOnly = refusal?.status === 403;  // the credentials are right, but the user lacks the root role
  if (refusal && !keysOnly) { update($("refusal"), refusal.message); return; }
  showForm(false); update($("status"), keysOnly ? "signed in" : "connecting");
  signIn(headers, login, keysOnly);
};
