// The sign-in form, which replaces the page while the member refuses its requests.

import { fetchJson, onSignOut, signIn, signOut } from "./api.js";
import { $ } from "./dom.js";

const SIGN_IN_TIMEOUT_MS = 30000;

function showForm(locked) {
  $("sign-in").hidden = !locked;
  document.querySelector("main").hidden = $("sign-out").hidden = locked;
}
onSignOut(reason => {
  showForm(true);
  $("refusal").textContent = reason; $("status").textContent = "signed out";
  $("unencrypted").hidden = isSecureContext; $("password").focus();
});
$("sign-out").onclick = () => signOut("");
$("sign-in").onsubmit = async event => {
  event.preventDefault();
  const login = new TextEncoder().encode(`${$("user").value}:${$("password").value}`), token = $("token").value.trim();
  const headers = { Authorization: token ? "Bearer " + token : "Basic " + btoa(String.fromCharCode(...login)) };
  $("refusal").textContent = $("password").value = $("token").value = "";
  try {
    await fetchJson("faults", { headers }, SIGN_IN_TIMEOUT_MS);
  } catch (error) { $("refusal").textContent = error.message; return; }
  showForm(false); $("status").textContent = "connecting";
  signIn(headers);
};
