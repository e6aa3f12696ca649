// SPDX-License-Identifier: Apache-2.0
// Comforts on top of pages that work without script: refresh, dialogs, the jump list, chart tooltips, copying.
// The server renders and escapes all markup. This file only moves that markup, and writes text through `textContent`.
'use strict';

const REFRESH_MS = 5000;
const $ = (selector, root = document) => root.querySelector(selector);
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
const on = (type, selector, handle) => document.addEventListener(type, event => {
  const target = event.target.closest?.(selector);
  if (target) handle(target, event);
});

function make(tag, className, text = '') {
  return Object.assign(document.createElement(tag), { className, textContent: text });
}

// Shows the buttons that need the script. Browsers offer the clipboard only to HTTPS and localhost.
function offerButtons(root) {
  for (const button of all('.copy', root)) button.hidden = !navigator.clipboard;
  for (const button of all('#select-all', root)) button.hidden = false;
}

async function load(address, options) {
  const answer = await fetch(address, { signal: AbortSignal.timeout(60000), ...options });
  const page = new DOMParser().parseFromString(await answer.text(), 'text/html');
  offerButtons(page);
  return { answer, page };
}

function debounced(work) {
  let timer, round = 0;
  return target => {
    clearTimeout(timer);
    const mine = ++round;
    timer = setTimeout(() => work(target, () => mine === round).catch(() => {}), 150);
  };
}

// Refresh. A region keeps its contents while somebody works in the region.
function isInUse(region) {
  const selection = getSelection();
  return $(':focus-visible, details[open], .plot:hover, :active, input:checked', region)
    || (!selection.isCollapsed && selection.containsNode(region, true));
}

async function refresh() {
  if (!document.hidden && !$('dialog[open]')) {
    try {
      const { answer, page } = await load(location.href, { signal: AbortSignal.timeout(3 * REFRESH_MS) });
      if (answer.redirected) return location.reload();
      $('#stale').hidden = Boolean($('#body', page));
      for (const region of all('[data-live]')) {
        const fresh = page.getElementById(region.id);
        if (!fresh || isInUse(region) || fresh.innerHTML === region.innerHTML) continue;
        const scrolls = all('.scroll', region).map(box => [box.scrollLeft, box.scrollTop]);
        region.replaceChildren(...fresh.childNodes);
        all('.scroll', region).forEach((box, index) => box.scrollTo(...scrolls[index] ?? [0, 0]));
      }
    } catch {
      $('#stale').hidden = false;
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

// Dialogs show the form of an action's page.
function showForm(form) {
  const dialog = $('dialog') ?? document.body.appendChild(make('dialog', ''));
  dialog.setAttribute('aria-labelledby', 'action-title');
  dialog.replaceChildren(form);
  if (!dialog.open) dialog.showModal();
  const empty = all('.field > [name], .timed > [name], .amount > input', form).find(field => !field.value);
  ($('[aria-invalid]', form) ?? empty ?? $('.buttons > *', form)).focus();
}

// A field named `action` hides the form's property of that name.
function send(form, step) {
  const body = new URLSearchParams(new FormData(form));
  if (step) body.set('step', step);
  if (step === 'show') body.delete('password');
  return load(form.getAttribute('action'), { method: 'POST', body });
}

async function openForm(address) {
  const form = await load(address).then(({ page }) => $('#action', page), () => null);
  if (form) showForm(form); else location.assign(address);
}

on('click', 'a[data-dialog]', (link, event) => {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  openForm(link.href);
});

// The selected rows of a list share one form.
function countSelected() {
  $('#selection output').value = all('[form=selection]:checked').length;
}

on('change', '[form=selection]', countSelected);
on('click', '#select-all', () => {
  for (const box of all('[form=selection]')) box.checked = true;
  countSelected();
});

on('submit', '#selection', (form, event) => {
  event.preventDefault();
  openForm(`${new URL(event.submitter.formAction).pathname}?${new URLSearchParams(new FormData(form))}`);
});

on('click', 'dialog [data-close]', (link, event) => {
  event.preventDefault();
  $('dialog').close();
});

on('submit', 'dialog form', async (form, event) => {
  event.preventDefault();
  if (form.ariaBusy) return;
  form.ariaBusy = 'true';
  try {
    const { answer, page } = await send(form, event.submitter?.value);
    if (answer.redirected) location.assign(answer.url);
    else if ($('#action', page)) showForm($('#action', page));
    else form.prepend($('.failure', page));
  } catch {
    form.prepend(make('p', 'notice bad', $('#stale').textContent));
  }
  form.ariaBusy = null;
});

on('input', 'form#action', debounced(async (form, isLatest) => {
  const { page } = await send(form, 'show');
  if (isLatest()) $('#equal', form).replaceChildren(...$('#equal', page).childNodes);
}));

on('click', '.copy', async button => {
  await navigator.clipboard.writeText($('code', button.parentNode).textContent);
  button.classList.add('copied');
  setTimeout(() => button.classList.remove('copied'), 1500);
});

// The server shows and reads times in the browser's zone.
const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
document.cookie = `polylog-zone=${timeZone}; Path=/console; Max-Age=31536000; SameSite=Lax`;

on('click', '.timed button', button => button.previousElementSibling.showPicker());
on('input', '.timed [type=datetime-local]', picker => {
  picker.previousElementSibling.value = picker.value.replace('T', ' ');
});

// A search or a tail goes on by itself: the link `#more` leads to the next step, and `data-after` gives its delay.
const FEED_ROWS_MAX = 500;
let isStopped = false, feedTimer;

function planFeed() {
  clearTimeout(feedTimer);
  const more = $('#more'), isRunning = Boolean(more?.dataset.after) && !isStopped;
  if (!more) return;
  more.hidden = isRunning;
  $('#stop').hidden = !isRunning;
  if (isRunning) feedTimer = setTimeout(feed, Number(more.dataset.after));
}

async function feed() {
  const more = $('#more');
  if (more.ariaBusy) return;
  more.ariaBusy = 'true';
  const { answer, page } = await load(more.href).catch(() => ({}));
  more.ariaBusy = null;
  $('#trouble').replaceChildren();
  if (page && $('#progress', page)) {
    const rows = $('#rows'), hadFocus = $('#progress').contains(document.activeElement);
    if ('newestFirst' in rows.dataset) {
      rows.prepend(...$('#rows', page).children);
      while (rows.children.length > FEED_ROWS_MAX) rows.lastChild.remove();
    } else rows.append(...$('#rows', page).children);
    $('#progress').replaceWith($('#progress', page));
    $('#rows + .empty')?.remove();
    if ($('#rows + .empty', page)) rows.after($('#rows + .empty', page));
    planFeed();
    if (hadFocus) $('#progress .button:not([hidden])')?.focus();
  } else if (answer?.redirected) location.reload();
  else {
    $('#trouble').append((page && $('.failure', page)) ?? make('p', 'notice bad', $('#stale').textContent));
    isStopped = true;
    planFeed();
  }
}

on('click', '#stop', () => {
  isStopped = true;
  planFeed();
  $('#more').focus();
});

on('click', '#more', (link, event) => {
  event.preventDefault();
  isStopped = false;
  feed();
});

planFeed();

// The SQL workspace. An unfinished result holds the form `#next`, which leads to the query's next step.
let sqlRound = 0;

async function askSql(form, step, more = {}) {
  const body = new URLSearchParams({ ...Object.fromEntries(new FormData(form)), step, script: 'yes', ...more });
  const { answer, page } = await load(form.getAttribute('action'), { method: 'POST', body }).catch(() => ({}));
  if (answer?.redirected) location.reload();
  const part = page && ($('#result, .described', page) ?? $('.failure', page));
  return part ?? make('p', 'notice bad', $('#stale').textContent);
}

async function runSql(form) {
  const mine = ++sqlRound, outcome = $('#outcome');
  outcome.ariaBusy = 'true';
  for (let step = 'run'; form; step = 'fetch') {
    const result = await askSql(form, step), old = step === 'fetch' && $('#result');
    form = $('#next', result);
    if (mine !== sqlRound) return form && askSql(form, 'cancel');
    outcome.ariaBusy = null;
    $('[value=fetch]', result)?.remove();
    const box = old && $('.scroll', old);
    const isAtEnd = !box || box.scrollTop + box.clientHeight >= box.scrollHeight - 4;
    if (old && form && $('#next', old)) {
      // The button stays in place, so it keeps the focus and a click in the making.
      $('.actor', old).replaceWith($('.actor', result));
      all('input', form).forEach((input) => { $(`#next [name=${input.name}]`, old).value = input.value; });
      $('[value=cancel]', old).firstChild.data = $('[value=cancel]', form).textContent;
      $('.notices', old).append(...all('.notices p', result));
      if ($('tbody', old)) $('tbody', old).append(...all('tbody tr', result)); else old.append(...all('.scroll', result));
    } else {
      if (old) $('tbody', result)?.prepend(...all('tbody tr', old));
      if (old) $('.notices', result)?.prepend(...all('.notices p', old));
      outcome.replaceChildren(result);
    }
    if (result.dataset.rowsMax) {
      // A subscription keeps its newest rows, and follows them unless the reader has scrolled back.
      [...all('tbody tr', outcome)].slice(0, -result.dataset.rowsMax).forEach((row) => row.remove());
      if (isAtEnd) $('.scroll', outcome)?.scrollTo({ top: $('.scroll', outcome).scrollHeight });
    }
  }
}

on('submit', '#editor', (form, event) => {
  event.preventDefault();
  runSql(form);
});

on('keydown', '#editor', (form, event) => {
  if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) form.requestSubmit();
});

on('submit', '#next', async (form, event) => {
  event.preventDefault();
  const mine = ++sqlRound, result = await askSql(form, 'cancel');
  if (mine !== sqlRound) return;
  // A stopped subscription keeps its rows.
  if (result.dataset.rowsMax) $('#result header').replaceWith($('header', result));
  else $('#outcome').replaceChildren(result);
});

on('click', 'a[data-statement]', (link, event) => {
  event.preventDefault();
  $('#editor textarea').value = link.dataset.statement;
  $('#editor textarea').focus();
  runSql($('#editor'));
});

on('click', '.tables summary', async ({ parentNode: table }) => {
  if (table.open) return;
  const described = await askSql($('#editor'), 'describe', { table: table.dataset.table, statement: '' });
  described.classList.add('described');
  $('.described', table).replaceWith(described);
});

// The jump list.
on('input', '#jump', debounced(async (form, isLatest) => {
  const query = new URLSearchParams(new FormData(form));
  const found = query.get('q') && $('.results', (await load(`/console/search?${query}`)).page);
  if (isLatest()) $('#found').replaceChildren(...found ? [found] : []);
}));

on('keydown', '#jump', (form, event) => {
  const stops = all('input[name=q], #found a', form), step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (event.key === 'Escape') document.activeElement.blur();
  if (!step) return;
  event.preventDefault();
  stops.at((stops.indexOf(document.activeElement) + step) % stops.length).focus();
});

// Safari does not focus a pressed link, so the list would vanish before the click.
on('mousedown', '#found', (list, event) => event.preventDefault());

document.addEventListener('keydown', event => {
  const isSlash = event.key === '/' && !event.target.closest('input, textarea, select');
  if ($('#jump') && (isSlash || (event.key === 'k' && (event.ctrlKey || event.metaKey)))) {
    event.preventDefault();
    $('#jump [name=q]').focus();
  }
});

// All charts of a page share one crosshair.
function clearCrosshair() {
  for (const mark of all('.cross, .tip')) mark.remove();
}

on('pointerout', '.plot', clearCrosshair);
on('pointermove', '.plot', (hovered, event) => {
  clearCrosshair();
  const box = hovered.getBoundingClientRect(), share = Math.min(1, Math.max(0, (event.clientX - box.left) / box.width));
  const language = document.documentElement.lang;
  const number = new Intl.NumberFormat(language, { maximumFractionDigits: 1 });
  for (const plot of all('.plot')) {
    const { end, step, lines } = JSON.parse(plot.dataset.points);
    const last = lines[0].values.length - 1, index = Math.round(share * last);
    const cross = make('div', 'cross'), tip = make('div', share > 0.5 ? 'tip left' : 'tip');
    // Swedish writes dates as ISO 8601 does, so the time fields take this text.
    const time = new Date(end - (last - index) * step).toLocaleString('sv', { timeZoneName: 'longOffset' });
    tip.append(make('div', 'muted', time.replace('GMT', 'UTC').replace('\u2212', '-')));
    for (const { title, colour, values } of lines) {
      const row = make('div', `key ${colour}`, title);
      row.append(make('b', '', values[index] == null ? '–' : number.format(values[index])));
      tip.append(row);
    }
    cross.style.left = tip.style.left = `${100 * index / last}%`;
    plot.append(cross, tip);
  }
});

offerButtons(document);
if ($('[data-live]')) setTimeout(refresh, REFRESH_MS);
if ($('.toast')) {
  const address = new URL(location);
  address.searchParams.delete('done');
  history.replaceState(null, '', address);
  setTimeout(() => $('.toast').remove(), 6000);
}
