// SPDX-License-Identifier: Apache-2.0
// Drives the console in headless Chromium. The one argument is a JSON object; `run.py` explains its fields.
'use strict';

const assert = require('node:assert/strict');
const path = require('node:path');
const axe = require('axe-core');
const { chromium } = require('playwright-core');

const given = JSON.parse(process.argv[2]);
const ROOT = `${given.origin}/console`;
// A quick run gives only these pages to axe, which costs more than all other checks together.
const QUICK_AXE = ['login', 'overview', 'queues', 'group', 'queue messages'];
const FIRST_PAGE_BYTES_MAX = 150000;
const PAGE_MS_MAX = 1000;
const faults = [];

async function open(browser, options = {}) {
  const { theme = 'light', language = 'en', width = 1360, height = 860, javaScriptEnabled = true } = options;
  const context = await browser.newContext({
    colorScheme: theme, locale: language, viewport: { width, height }, javaScriptEnabled,
  });
  context.setDefaultTimeout(60000);
  if (given.assets) {
    await context.route('**/console/assets/*', route =>
      route.fulfill({ path: path.join(given.assets, path.basename(new URL(route.request().url()).pathname)) }));
  }
  const page = await context.newPage();
  page.on('request', request => request.url().startsWith(given.origin) || faults.push(`foreign: ${request.url()}`));
  page.on('pageerror', error => faults.push(`${page.url()}: ${error}`));
  page.on('dialog', dialog => faults.push(`${page.url()}: a name ran as script`) && dialog.dismiss());
  page.on('console', line => /Content.Security.Policy/i.test(line.text()) && faults.push(line.text()));
  await page.goto(given.origin);
  if (options.audits) await audit(page, 'login', options);
  await page.fill('#user', 'guest');
  await page.fill('#password', 'guest');
  await page.keyboard.press('Enter');
  await page.waitForSelector('#main');
  return page;
}

async function audit(page, name, look) {
  const fail = what => faults.push(`${page.url()}: ${what}`);
  if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) fail('scrolls sideways');
  if (await page.locator('.failure, #hostile').count()) fail(await page.locator('main').innerText());
  if (await page.evaluate(() => /[\u202e\u0007]/.test(document.body.innerText))) fail('shows a control character');
  if (!await page.locator('a[href^="/docs/"]').count()) fail('links to no help');
  const outside = await page.$$eval(look.width < 600 ? '.blocks td' : '#side > a, #side nav a', parts => parts.filter(part => {
    const { right, bottom } = part.getBoundingClientRect();
    return part.matches('td') ? right > innerWidth : bottom > innerHeight;
  }).map(part => part.textContent));
  if (outside.length) fail(`beyond the window: ${outside}`);
  if (given.screenshots) {
    const file = [name, look.theme, look.language, look.width].join('-').replace(/[^\w.]+/g, '-');
    await page.screenshot({ path: path.join(given.screenshots, `${file}.png`), fullPage: true });
  }
  if (given.is_quick && !QUICK_AXE.includes(name)) return;
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => axe.run({ resultTypes: ['violations'] }));
  for (const { id, nodes } of violations) fail(`${id}: ${nodes[0].html.slice(0, 200)} ${nodes[0].failureSummary}`);
}

// Links that differ only in their object or their order lead to one kind of page. Hostile names make a further kind.
function kindOf(address) {
  const { pathname, searchParams } = new URL(address), name = searchParams.get('name') ?? '';
  const page = pathname.replace(/^\/console\/?/, '') || 'overview', tab = searchParams.get('tab');
  return [page, tab, name.includes('<') && !tab && 'hostile'].filter(Boolean).join(' ');
}

// Follows every kind of link. A quick run fetches the forms without drawing them.
async function pages(browser) {
  for (const look of given.looks) {
    const page = await open(browser, { ...look, audits: true });
    const found = new Map(given.starts.map(start => [kindOf(ROOT + start), ROOT + start]));
    for (const [kind, address] of found) {
      if (given.is_quick && kind.startsWith('do/')) {
        assert.match(await (await page.request.get(address)).text(), /<form[^>]* id="action"/, address);
        continue;
      }
      assert.equal((await page.goto(address)).status(), 200, address);
      await audit(page, given.prefix + kind, look);
      for (const link of await page.$$eval('a[href^="/"]:not([href^="/docs/"])', links => links.map(link => link.href))) {
        if (!found.has(kindOf(link))) found.set(kindOf(link), link);
      }
    }
    assert.deepEqual(given.expected.filter(kind => !found.has(kind)), [], 'no link leads to these pages');
    await page.context().close();
  }
}

// The first page with all its assets, before any cache.
async function weigh(browser) {
  const page = await open(browser), session = await page.context().newCDPSession(page);
  await session.send('Network.enable');
  await session.send('Network.setCacheDisabled', { cacheDisabled: true });
  await page.reload();
  const sizes = await page.evaluate(() => performance.getEntries().map(entry => entry.transferSize ?? 0));
  const bytes = sizes.reduce((sum, size) => sum + size);
  assert.ok(bytes > 10000 && bytes <= FIRST_PAGE_BYTES_MAX, `the first page takes ${bytes} bytes`);
  await page.context().close();
}

async function journeys(browser) {
  await weigh(browser);
  const page = await open(browser), dialog = page.locator('dialog[open]');
  const act = title => page.getByRole('link', { name: title, exact: true }).first().click();
  const press = title => dialog.getByRole('button', { name: title, exact: true }).click();
  const see = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();

  // A form shows its command, explains its error beside the field, and keeps its input.
  await page.goto(`${ROOT}/topics`);
  await act('Create topic');
  await dialog.getByLabel('Name').fill('journey');
  await dialog.getByLabel('Retention by age').fill('soon');
  await see('#equal', 'polylog topic create journey --config retention.ms=soon');
  await press('Create topic');
  await see('[id="note-retention.ms"] .error', 'retention.ms');
  await audit(page, 'dialog', { theme: 'light', language: 'en', width: 1360 });
  await dialog.getByLabel('Retention by age').fill('1');
  await dialog.getByLabel('Unit').first().selectOption('hours');
  await press('Create topic');
  await see('.state', 'Records stay for 60 min');

  // A published record appears.
  await act('Publish');
  await dialog.getByLabel('Body').fill('first words');
  await press('Publish');
  await see('.message', 'first words');

  // A tail shows a new record by itself. The keyboard then finds that record by its key, and opens its page.
  await page.goto(`${ROOT}/messages?tab=tail&kind=topic&name=journey`);
  await page.request.post(`${given.origin}/v1/topics/journey/records`, {
    headers: { authorization: `Basic ${btoa('guest:guest')}` }, data: { key: 'order-17', value: '{"total":42}' },
  });
  await see('summary.hit', 'order-17');
  await page.getByRole('button', { name: 'Stop' }).click();
  await see('#more:visible', 'Continue');
  await page.locator('.tabs').getByRole('link', { name: 'Search' }).click();
  await page.getByLabel('Terms').fill('key:order-17');
  await page.keyboard.press('Enter');
  await see('#progress', 'Matches: 1.');
  await page.locator('summary.hit').press('Enter');
  await page.getByRole('link', { name: 'Open the message' }).press('Enter');
  await see('.card:has(.ranges) .payload', '"total": 42');

  // The keyboard alone finds the topic, and deletes the topic only with the typed name.
  await page.goto(ROOT);
  await page.keyboard.press('/');
  await page.keyboard.type('journ');
  await see('#found a', 'journey');
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  await see('h1', 'journey');
  await page.getByRole('link', { name: 'Delete' }).press('Enter');
  await dialog.waitFor();
  await page.keyboard.type('journe\n');
  await see('.error', 'differs');
  await page.keyboard.press('End');
  await page.keyboard.type('y\n');
  await see('h1', 'Topics');
  assert.equal(await page.getByRole('link', { name: 'journey' }).count(), 0);

  // A quota with a burst throttles a running client, and the page explains the present limit.
  await page.goto(`${ROOT}/quotas`);
  await act('Set quota');
  await dialog.getByLabel('IP address').fill('127.0.0.1');
  await dialog.getByLabel('Reads per second').fill('100B');
  await dialog.getByLabel('Burst factor').fill('2');
  await press('Set quota');
  await see('td', 'burst ×2');
  await see('td', 'Throttled');
  await see('dd', 'The limit has reached the ceiling.');
  await audit(page, 'quota explained', { theme: 'light', language: 'en', width: 1360 });
  await page.locator('tr', { hasText: 'burst ×2' }).getByRole('link', { name: 'Set quota' }).click();
  await dialog.getByLabel('Reads per second').clear();
  await dialog.getByLabel('Burst factor').clear();
  await press('Set quota');
  await page.locator('td', { hasText: 'burst ×2' }).waitFor({ state: 'detached' });

  // The advisor leads to its objects, and a group says why it lags.
  await act('Advisor');
  await see('.finding', 'polylog user delete guest');
  await page.locator('.finding').getByRole('link', { name: 'guest', exact: true }).first().click();
  await see('h1', 'guest');
  await page.goto(`${ROOT}/group?name=archive`);
  await see('.state', 'no consumer has joined');

  // RocketMQ's producers get fewer queues.
  await page.goto(`${ROOT}/topic?name=invoices`);
  await act('Protocols');
  await act('Set write queues');
  await dialog.getByLabel('Write queues').fill('1');
  await press('Set write queues');
  await see('td', 'Write queues: 1 of 2');

  await page.goto(`${ROOT}/topic?name=refunds&tab=clients`);
  await see('tr', /Writer.*RocketMQ/s);
  await see('tr', /Reader.*RocketMQ/s);

  // A reset shows its moves first.
  await page.goto(`${ROOT}/group?name=archive`);
  await act('Reset offsets');
  await dialog.getByLabel('Position').fill('latest');
  await press('Preview');
  await see('dialog td', 'invoices');
  await see('dialog #loss', 'This skips');
  await dialog.getByLabel('to confirm').fill('archive');
  await press('Reset offsets');
  await see('.state', 'no lag');

  // A setting is found, refused, changed, and rolled back.
  await page.goto(`${ROOT}/settings`);
  await page.getByLabel('Filter by name').fill('connections.per_address');
  await Promise.all([page.waitForURL(/q=connections/), page.keyboard.press('Enter')]);
  await act('Change');
  await dialog.getByLabel('Value').fill('many');
  await press('Change');
  await see('#note-value .error', 'whole number');
  await dialog.getByLabel('Value').fill('900');
  await dialog.getByLabel('Comment').fill('a flood');
  await see('#equal', "polylog settings set connections.per_address_max=900 --comment 'a flood'");
  await press('Change');
  await see('tr', /connections.per_address_max.*900.*Central/s);
  await act('History');
  await act('Undo…');
  await see('tr', /connections.per_address_max.*900.*unset/s);
  await act('Roll back to this revision');
  await press('Roll back to this revision');
  await see('tr', /900.*unset.*Rollback to 1.*guest/s);
  await act('Central');
  await see('tr', /connections.per_address_max.*auto.*Default/s);

  // A queue's page leads to its dead letters, and a redrive shows its preview and its result.
  await page.goto(`${ROOT}/queue?name=demo.payments.dead`);
  await act('See why, and redrive');
  await see('td', 'Rejected');
  await page.locator('tbody').getByRole('link', { name: 'Redrive' }).first().press('Enter');
  await see('dialog tr', /demo\.payments.*Will be sent/s);
  await see('#equal', 'polylog dead-letters redrive --queue demo.payments.dead --offset');
  await audit(page, 'redrive', { theme: 'light', language: 'en', width: 1360 });
  await press('Redrive');
  await see('.state', 'Done');
  await see('tr', /demo\.payments.*Sent/s);
  await audit(page, 'job', { theme: 'light', language: 'en', width: 1360 });

  // The guard refuses a private channel and says why. An own rule fires, rings the bell, and is silenced.
  await page.goto(`${ROOT}/alerts?tab=channels`);
  await act('Add channel');
  await dialog.getByLabel('Name').fill('team');
  await dialog.getByLabel('Kind').selectOption('slack');
  await dialog.getByLabel('Address').fill('http://10.0.0.1/token');
  await press('Add channel');
  await act('Test');
  await press('Test');
  await see('dialog .notice', 'egress.allow');
  await page.goto(`${ROOT}/alerts?tab=rules`);
  await act('Add rule');
  await dialog.getByLabel('Name', { exact: true }).fill('any-disk');
  await dialog.getByLabel('Series').selectOption('disk_percent');
  await dialog.getByLabel('Threshold').fill('0');
  await dialog.getByLabel('Duration').fill('0s');
  await see('#equal', 'polylog alert rule set any-disk --series disk_percent --above 0 --for 0s');
  await press('Add rule');
  await see('td', 'any-disk');
  await page.goto(`${ROOT}/alerts?q=0`);
  await page.waitForSelector('#bell .warn');
  await page.locator('tr', { hasText: 'any-disk' }).getByRole('link', { name: 'Silence' }).click();
  await press('Silence');
  await see('.toast', 'Silence');
  await act('Firing');
  await see('tr', /Silenced.*any-disk/s);

  // A user for one topic.
  await page.goto(`${ROOT}/access`);
  await act('Create user');
  await dialog.getByLabel('Name').fill('reader');
  await dialog.getByLabel('Password').fill('a long secret');
  await press('Create user');
  await see('h1', 'reader');
  await act('Add rule');
  await dialog.getByLabel('Name', { exact: true }).fill('invoices');
  await see('#equal', 'polylog rule add reader --allow read --topic=invoices');
  await press('Add rule');
  await see('tr', /reader.*invoices/s);
  await page.locator('#question').getByLabel('Name', { exact: true }).fill('invoices');
  await page.keyboard.press('Enter');
  await see('.answer', /Allowed.*allow read: topic "invoices"/s);

  // A queue's trace shows a publish, and the audit log shows who started the trace.
  await page.goto(`${ROOT}/queue?name=demo.payments`);
  await act('Trace');
  // The demo has started a trace of its own.
  await act('Stop trace');
  await press('Stop trace');
  await see('.toast', 'Stop trace');
  await page.goto(`${ROOT}/trace?queue=demo.payments`);
  await act('Start trace');
  await see('#equal', 'polylog trace start --queue');
  await press('Start trace');
  await see('.state', /Running/);
  await page.goto(`${ROOT}/queue?name=demo.payments`);
  await act('Publish');
  await dialog.getByLabel('Body').fill('traced');
  await press('Publish');
  await see('.toast', 'Publish');
  await act('Trace');
  await see('tr', /Published.*guest/s);
  await act('Audit');
  await see('tr', /guest.*queue demo.payments.*started a trace/s);
  await page.goto(`${ROOT}/access`);

  // The language and the theme stay chosen.
  await page.getByRole('button', { name: 'Use the dark theme' }).click();
  await page.waitForSelector('html.dark');
  await page.getByRole('button', { name: '中文' }).click();
  await see('html.dark h1', '访问控制');

  // Forms work without script, and an open list shows the new queue by itself.
  await page.goto(`${ROOT}/queues`);
  const plain = await open(browser, { javaScriptEnabled: false });
  await plain.goto(`${ROOT}/queues`);
  await plain.getByRole('link', { name: 'Declare queue' }).click();
  await plain.getByLabel('Name', { exact: true }).fill('unscripted');
  await plain.getByRole('button', { name: 'Declare queue' }).click();
  await plain.locator('h1', { hasText: 'unscripted' }).waitFor();
  await see('td', 'unscripted');
}

// `crowd.py` has filled the broker. Each search starts at the overview, and takes three clicks.
async function atSize(browser) {
  const page = await open(browser), dialog = page.locator('dialog[open]'), { wanted } = given;
  const see = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
  const links = selector => page.$$eval(selector, links => links.map(link => link.href));
  const top = page.locator('tbody tr').first(), visited = [];
  const find = async (list, column, name) => {
    await page.goto(ROOT);
    await page.locator('#side').getByRole('link', { name: list, exact: true }).click();
    await page.locator('thead').getByRole('link', { name: column, exact: true }).click();
    await see('th[aria-sort=descending]', column);
    await top.getByRole('link').first().click();
    await see('h1', name);
    visited.push(page.url());
  };
  await find('Clients', 'In', wanted.flooder);
  await find('Topics', 'Size', wanted.largest);
  await see('.from .node', /loader.*Kafka/s);
  await find('Groups', 'Lag', wanted.group);
  const offsets = () => page.locator('td[data-title="Next offset"]').allInnerTexts();
  assert.equal(await top.locator('[data-title=Partition]').innerText(), String(wanted.partition));
  const [stuck, ...others] = await offsets();
  await top.getByRole('link', { name: 'Skip one record' }).click();
  await see('#loss', 'This skips 1 message.');
  await dialog.getByLabel('to confirm').fill(wanted.group);
  await dialog.getByRole('button', { name: 'Skip one record' }).click();
  await see('.toast', 'Skip one record');
  await page.waitForLoadState();
  assert.deepEqual(await offsets(), [String(Number(stuck) + 1), ...others]);

  // A topic names its clients of every protocol, and a client's name finds its connection.
  await page.goto(`${ROOT}/topic?name=orders&tab=clients`);
  await see('tr', /device-0007.*Reader.*MQTT/s);
  await page.goto(`${ROOT}/topic?name=meters`);
  visited.push(page.url());
  await see('.from .node', 'AMQP');
  await page.locator('.from').getByRole('link', { name: wanted.flooder }).click();
  await see('.count', /^1 of 2,0/);
  visited.push(page.url());

  // A filter, its export, and one action for a whole page of its rows.
  await page.goto(`${ROOT}/queues`);
  await page.getByText('Filters').click();
  await page.getByLabel('Ready', { exact: true }).fill('>0');
  await page.keyboard.press('Enter');
  await see('.count', /^3,000 of/);
  visited.push(page.url());
  const [download] = await Promise.all([page.waitForEvent('download'), page.getByText('CSV').click()]);
  assert.equal(require('node:fs').readFileSync(await download.path(), 'utf8').trim().split('\n').length, 3001);
  await top.getByRole('checkbox').check();
  await page.getByRole('button', { name: 'Select all' }).click();
  await page.getByRole('button', { name: 'Purge' }).click();
  await see('#loss', 'This deletes 50 messages.');
  await dialog.getByLabel('to confirm').fill('50');
  await dialog.getByRole('button', { name: 'Purge' }).click();
  await see('.toast', 'Purge');
  await page.goto(visited.at(-1));
  await see('.count', /^2,950 of/);

  // Every page of the menu with its tabs, and every order of every list.
  const addresses = new Set([...await links('#side nav a'), ...visited]);
  for (const address of addresses) {
    const answer = await page.goto(address);
    const { requestStart, responseStart } = answer.request().timing(), ms = Math.round(responseStart - requestStart);
    if (!answer.ok() || await page.locator('.failure, [role=alert]').count()) faults.push(`${address} fails`);
    if (ms > PAGE_MS_MAX) faults.push(`${address} took ${ms} ms`);
    if (!address.includes('sort=')) (await links('.tabs a:not([aria-current]), th a')).forEach(link => addresses.add(link));
  }
}

async function workspace(browser) {
  const page = await open(browser), look = { theme: 'light', language: 'en', width: 1360 };
  const see = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
  const run = async statement => {
    await page.getByLabel('Statement').fill(statement);
    await page.keyboard.press('Control+Enter');
  };

  // A topic's page fills the editor, and the side lists the columns.
  await page.goto(`${ROOT}/topic?name=orders`);
  await page.getByRole('link', { name: 'Query', exact: true }).click();
  await audit(page, 'sql empty', look);
  await page.getByRole('button', { name: 'Run' }).click();
  await see('#result .badge', 'Rows: 3');
  await page.locator('.tables summary', { hasText: 'orders' }).click();
  await see('.described', 'amount');
  await audit(page, 'sql result', look);

  await run("SELECT city, sum(amount) AS total, '=1' AS formula FROM orders WHERE city = 'Oslo' GROUP BY city");
  await see('#result th', 'total');
  const [download] = await Promise.all([page.waitForEvent('download'), page.getByText('Download CSV').click()]);
  assert.equal(require('node:fs').readFileSync(await download.path(), 'utf8'), "city,total,formula\nOslo,7,'=1\n");

  await run('SELECT nothing FROM orders');
  await see('#result pre', 'nothing');
  await audit(page, 'sql failure', look);
  await run('SELECT * FROM generate_series(1, 100000)');
  await see('#result .badge', 'The first 1,000 rows');
  assert.equal(await page.locator('#result tbody tr').count(), 1000);
  await run('SELECT sum(value % 7) FROM generate_series(1, 1000000000000)');
  await page.getByRole('button', { name: 'Cancel' }).click();
  await see('#result .badge', 'Cancelled');

  const plain = await open(browser, { javaScriptEnabled: false });
  await plain.goto(`${ROOT}/sql?statement=${encodeURIComponent('SELECT count(*) + 39 FROM orders')}`);
  await plain.getByRole('button', { name: 'Run' }).click();
  await plain.locator('#result td', { hasText: '42' }).waitFor();
}

// A page on `listed` may use the HTTP head at `web`. The same page under another name may not.
async function eventSource(browser) {
  const visit = async origin => {
    const page = await browser.newPage();
    await page.goto(origin);
    await page.evaluate(({ web, token }) => {
      window.bodies = [];
      window.source = new EventSource(`${web}/topics/t/events?access_token=${token}`);
      source.onmessage = event => bodies.push(JSON.parse(event.data).body);
      source.onerror = () => { window.wasCut = true; };
      window.post = (body, options) => fetch(`${web}/topics/t`, { method: 'POST', body, ...options });
    }, given);
    return page;
  };
  const foreign = await visit(given.foreign);
  await foreign.waitForFunction(() => source.readyState === EventSource.CLOSED);
  await foreign.evaluate(() => post('forged', { mode: 'no-cors' }));

  const page = await visit(given.listed);
  await page.waitForFunction(() => source.readyState === EventSource.OPEN);
  const post = body => page.evaluate(
    async ([body, token]) => (await post(body, { headers: { authorization: `Bearer ${token}` } })).status,
    [body, given.token]);
  assert.equal(await post('before'), 202);
  await page.waitForFunction(() => bodies.length === 1);
  const headers = { authorization: `Basic ${btoa('guest:guest')}` };
  const { connections } = await (await fetch(`${given.origin}/v1/connections`, { headers })).json();
  assert.ok(connections.length > 0);
  for (const { id } of connections) await fetch(`${given.origin}/v1/connections/${id}`, { method: 'DELETE', headers });
  await page.waitForFunction(() => window.wasCut);
  assert.equal(await post('meanwhile'), 202);
  await page.waitForFunction(() => bodies.length === 2);
  assert.deepEqual(await page.evaluate(() => bodies), ['before', 'meanwhile']);
}

// The console leads to the site, whose search answers each question within its first three hits.
async function documents(browser) {
  const page = await open(browser), hits = page.locator('#mdbook-searchresults a');
  page.on('response', answer => answer.status() < 400 || faults.push(`${answer.status()}: ${answer.url()}`));
  await page.goto(`${ROOT}/dead-letters`);
  await page.getByRole('link', { name: 'Help for this page' }).click();
  await page.waitForURL('**/docs/user/dead-letters.html');
  await page.click('#mdbook-search-toggle');
  for (const [question, answers] of given.questions) {
    await page.fill('#mdbook-searchbar', question);
    await page.keyboard.press('End');
    await page.locator('#mdbook-searchresults-header', { hasText: `'${question}'` }).waitFor();
    const first = await hits.evaluateAll(links => links.slice(0, 3).map(link => link.pathname));
    if (!answers.split(' ').some(name => first.includes(`/docs/user/${name}.html`))) faults.push(`${question}: ${first}`);
  }
  const address = await hits.first().evaluate(link => link.href);
  await hits.first().click();
  await page.waitForURL(address);
}

async function readme(browser) {
  const page = await open(browser, { width: 1360, height: 1100 });
  await page.screenshot({ path: given.file });
}

(async () => {
  const browser = await chromium.launch({ executablePath: given.chromium, args: ['--disable-gpu'] });
  try {
    await { pages, journeys, atSize, workspace, eventSource, documents, readme }[given.task](browser);
  } finally {
    await browser.close();
    faults.forEach(fault => console.error(fault));
  }
  process.exitCode = faults.length ? 1 : 0;
})();
