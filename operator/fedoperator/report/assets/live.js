// Keeps a page of `fedtrain ui` up to date, and sends its forms.
{
  const INTERVAL = 2000;

  const bar = document.createElement("div");
  bar.id = "live-bar";
  const [notice, outage] = ["live-notice", "live-outage"].map((id) => {
    const line = bar.appendChild(document.createElement("p"));
    Object.assign(line, { id, tabIndex: -1 }).setAttribute("role", "status");
    return line;
  });
  document.body.prepend(bar);

  // The digest of each request when its form first appeared. A refresh never replaces it, so a
  // request that changes just before a click is refused by the server.
  const seen = new Map();
  function markChangedRequests() {
    for (const { form, value } of document.querySelectorAll("form.live [name=shown]")) {
      if (!seen.has(form.id)) seen.set(form.id, value);
      form.querySelector(".changed").hidden = seen.get(form.id) === value;
    }
  }

  /** Makes `old` equal to `fresh` in place, which keeps focus, typed values and open details. */
  function patch(old, fresh) {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
      return;
    }
    const isKept = old.hasAttribute("data-keep") && fresh.hasAttribute("data-keep");
    if (isKept || old.localName === "noscript" || old.isEqualNode(fresh)) return;
    for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
      const value = fresh.getAttribute(name);
      if (name === "open" || value === old.getAttribute(name)) continue;
      if (value === null) old.removeAttribute(name);
      else old.setAttribute(name, value);
    }
    patchChildren(old, fresh);
  }

  /** Children are matched by their id, or else in order among those of their kind. */
  function patchChildren(old, fresh) {
    const keyOf = (node) => `${node.nodeName}#${node.id ?? ""}`;
    const spare = new Map();
    for (const node of [...old.childNodes].reverse()) {
      if (node === bar) continue;
      if (!spare.has(keyOf(node))) spare.set(keyOf(node), []);
      spare.get(keyOf(node)).push(node);
    }
    const pairs = [...fresh.childNodes].map((node) => [spare.get(keyOf(node))?.pop(), node]);
    for (const node of [...spare.values()].flat()) node.remove();
    let next = old === document.body ? bar.nextSibling : old.firstChild;
    for (const [match, node] of pairs) {
      if (match) patch(match, node);
      if (match === next) next = next.nextSibling;
      else old.insertBefore(match ?? node, next);
    }
  }

  function show(html) {
    const fresh = new DOMParser().parseFromString(html, "text/html");
    // The report that follows the wait for sites has other scripts, which only a reload runs.
    const policyOf = (page) => page.querySelector("meta[http-equiv]").content;
    if (policyOf(fresh) !== policyOf(document)) return location.reload();
    const focused = document.activeElement;
    document.title = fresh.title;
    patch(document.body, fresh.body);
    markChangedRequests();
    // An element loses the focus when it is moved or removed.
    if (document.activeElement !== focused) {
      (focused.isConnected ? focused : notice).focus({ preventScroll: true });
    }
    document.dispatchEvent(new Event("fedtrain:updated"));
  }

  /** Returns the response and its text, which says what went wrong unless the response is ok. */
  async function send(url, options) {
    try {
      // With the page's policy, no-referrer, some browsers would not name the origin.
      const response = await fetch(url, { ...options, referrerPolicy: "strict-origin" });
      return [response, await response.text()];
    } catch {
      return [Response.error(), "fedtrain ui does not answer. If it was restarted, open its new link."];
    }
  }

  // A server that ends with its run waits only briefly, so even a hidden page must keep asking it.
  let version = "", timer = 0, turn = 0, ends = "later";
  async function refresh() {
    const mine = ++turn, started = performance.now();
    clearTimeout(timer);
    if (ends === "now" || (document.hidden && ends !== "later")) return;
    const [response, text] = await send(location.pathname, { headers: { "If-None-Match": version } });
    if (mine !== turn) return;
    ends = response.headers.get("Fedtrain-Ends");
    if (ends === "now") announce(`The command has ended, so this page stays as it is. For a live one, run: ${document.body.dataset.command}`, false);
    // A large page takes a while to render, so it is refreshed less often.
    timer = setTimeout(refresh, Math.min(15 * INTERVAL, Math.max(INTERVAL, 3 * (performance.now() - started))));
    const problem = response.ok || response.status === 304 ? "" : `This page is out of date: ${text}`;
    if (outage.textContent !== problem) outage.textContent = problem;
    if (response.ok) {
      version = response.headers.get("ETag");
      show(text);
    }
  }

  /** A confirmation goes away after time enough to read it, and any message at a click. */
  let fading = 0;
  function announce(text, isConfirmation) {
    clearTimeout(fading);
    notice.textContent = text;
    if (isConfirmation) fading = setTimeout(() => (notice.textContent = ""), 5000 + 60 * text.length);
  }
  notice.addEventListener("click", () => getSelection().isCollapsed && announce("", false));

  /** Shows the text beside the input `name`, or below the buttons if there is none. */
  function showMistake(form, name, text) {
    const input = name && form.elements.namedItem(name);
    if (!input) return void (form.querySelector("[data-error]").textContent = text);
    document.getElementById(`${input.id}-problem`).textContent = text;
    input.closest("details")?.setAttribute("open", "");
    input.focus();
  }

  // The server looks into the chosen folder, and the next refresh brings its columns. A mistake in
  // a form that is half filled is not shown until a button is pressed.
  let looking = 0;
  document.addEventListener("input", ({ target: { form } }) => {
    for (const line of form?.querySelectorAll(".problem[data-keep]") ?? []) line.textContent = "";
    if (!seen.has(form?.id)) return;
    clearTimeout(looking);
    looking = setTimeout(async () => {
      await send(`${location.pathname}/look`, { method: "POST", body: new URLSearchParams(new FormData(form)) });
      refresh();
    }, 400);
  });
  document.addEventListener("click", ({ target }) => {
    if (!target.matches("form.live [data-fill]")) return;
    const input = document.getElementById(target.dataset.fill);
    input.value = target.textContent;
    input.focus();
    input.dispatchEvent(new Event("input", { bubbles: true }));
  });

  const sending = new Set();
  document.addEventListener("submit", async (event) => {
    event.preventDefault();
    const { target: form, submitter: button } = event;
    const url = button.formAction, body = new URLSearchParams(new FormData(form));
    if (seen.has(form.id)) body.set("shown", seen.get(form.id));
    if (sending.has(form.id) || (button.dataset.confirm && !confirm(button.dataset.confirm))) return;
    for (const line of [notice, ...form.querySelectorAll(".problem[data-keep]")]) line.textContent = "";
    clearTimeout(looking);
    sending.add(form.id);
    const [response, text] = await send(url, { method: "POST", body });
    sending.delete(form.id);
    if (response.ok || !form.isConnected) announce(text, response.ok);
    else showMistake(form, response.headers.get("Fedtrain-Field"), text);
    // The owner's own answer changes the digest too.
    if (response.ok && /\/(allow|change|refuse|withdraw)$/.test(url)) {
      for (const verb of ["answer", "change"]) seen.delete(`${verb}-${body.get("name")}`);
    }
    refresh();
  });

  document.addEventListener("click", ({ target }) => {
    if (!target.matches("form.live [data-reread]")) return;
    seen.delete(target.form.id);
    target.form.querySelector("[data-error]").textContent = "";
    target.form.querySelector(".actions button").focus();
    markChangedRequests();
  });

  document.addEventListener("visibilitychange", refresh);
  markChangedRequests();
  timer = setTimeout(refresh, INTERVAL);
}
