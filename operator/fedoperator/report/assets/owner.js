// Asks once who uses the owner's page, and sends that name with each form for the audit log.
{
  const input = document.getElementById("author");
  const DECISIONS = /\/(allow|change|refuse|withdraw|limit|exempt|charge|other-people)$/;

  // The tab's history outlives a reload, but unlike storage is not shared with the next reader.
  const remember = () => history.replaceState({ author: input.value }, "");
  input.value = history.state?.author ?? "";
  input.addEventListener("input", remember);
  addEventListener("hashchange", remember);

  // This listener captures, so it comes before the one that sends the form.
  document.addEventListener("submit", (event) => {
    if (input.value.trim() || !DECISIONS.test(event.submitter.formAction)) return;
    const name = prompt("What is your name? It goes into your site's audit log, and stays at your site.");
    if (name === null) {
      event.preventDefault();
      event.stopPropagation();
    }
    input.value = name ?? "";
    remember();
  }, true);
  document.addEventListener("formdata", ({ formData }) => formData.set("author", input.value));
}
