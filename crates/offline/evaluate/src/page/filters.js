// Hides the comparisons that the filters exclude.
const form = document.querySelector(".filters");
const examples = [...document.querySelectorAll("details")];

function matches(example) {
  const { outcome, subset, criterion, text } = Object.fromEntries(new FormData(form));
  const failed = [...example.querySelectorAll("tr.bad th")].map((name) => name.textContent);
  return (!outcome || example.className === outcome)
    && (!subset || example.dataset.subset === subset)
    && (!criterion || failed.includes(criterion))
    && example.textContent.toLowerCase().includes(text.toLowerCase());
}

function update() {
  for (const example of examples) example.hidden = !matches(example);
  form.elements.count.value = `${examples.filter((example) => !example.hidden).length} shown`;
}

for (const field of form.elements) field.addEventListener("input", update);
form.addEventListener("submit", (event) => event.preventDefault());
update();
