// Summary of a run as text, and with REPORT=file.html as a self-contained page.

import { SHOWN, commandTable, isTally, remarks } from './outcomes.js';
import { BASE_URL, REPORT } from './settings.js';

const OUTCOMES = ['journeys', 'dropped_iterations', 'failed_requests', 'refused_requests', 'retries'];

// `notes` returns additional lines, given k6's data.
/** @param {string} title @param {(data: any) => string[]} [notes] */
export function summary(title, notes = () => []) {
  return (data) => {
    const [verdicts, counted] = [thresholds(data), allChecks(data.root_group)];
    const all = [commandTable(counted, data.metrics), verdicts, latencies(data), checks(counted), outcomes(data)];
    const tables = all.filter(({ rows }) => rows.length > 0);
    const isPassed = verdicts.rows.every((row) => row[0] === 'ok');
    const head = [`${title}: ${isPassed ? 'passed' : 'FAILED'}`, `${BASE_URL}, ${seconds(data)} s`, ...notes(data)];
    head.push(...remarks(counted, data.setup_data));
    const unaudited = data.metrics.unaudited_entities;
    if (unaudited?.thresholds && unaudited.values.count > 0) {
      head.push(`the final check has missed ${unaudited.values.count} entities: the run was cut off, or its last requests failed`);
    }
    const files = { stdout: asText(head, tables) };
    if (REPORT) files[REPORT] = asPage(head, tables, isPassed);
    return files;
  };
}

function seconds(data) {
  return (data.state.testRunDurationMs / 1000).toFixed(0);
}

// ---- Tables

function thresholds(data) {
  const rows = [];
  for (const [name, metric] of Object.entries(data.metrics)) {
    // k6 reports the thresholds of a phase that never began as passed.
    if (name.includes('phase:') && isEmpty(metric.values)) continue;
    for (const [rule, { ok }] of Object.entries(metric.thresholds || {})) {
      if (rule !== SHOWN) rows.push([ok ? 'ok' : 'FAILED', name, rule]);
    }
  }
  return { title: 'Thresholds', columns: ['', 'metric', 'rule'], rows: rows.sort((a, b) => (a[1] < b[1] ? -1 : 1)) };
}

function isEmpty({ count, passes, fails }) {
  return count === undefined ? passes + fails === 0 : count === 0;
}

function latencies({ metrics }) {
  const rows = Object.entries(metrics)
    .filter(([name, metric]) => name.startsWith('http_req_duration{operation:') && metric.values.count > 0)
    .map(([name, attempts]) => {
      // Requests that are never retried may have no metric of their own.
      const whole = metrics[name.replace('http_req_duration', 'request_latency')];
      return [name, whole?.values.count > 0 ? whole : attempts];
    })
    .map(([name, { values }]) => [
      name.slice('http_req_duration{'.length, -1),
      String(values.count),
      ...['med', 'p(95)', 'p(99)', 'max'].map((statistic) => values[statistic].toFixed(1)),
    ]);
  // Phases may be named by their rates, so numbers sort by value.
  const order = ([name]) => name.replace(/\d+/g, (digits) => digits.padStart(9, '0'));
  rows.sort((a, b) => (order(a) < order(b) ? -1 : 1));
  return { title: 'Latency with retries, ms', columns: ['of', 'requests', 'p50', 'p95', 'p99', 'max'], rows };
}

function allChecks(group) {
  return [...group.checks, ...group.groups.flatMap(allChecks)];
}

function checks(counted) {
  // k6 counts a check separately in setup, journeys and teardown, which are groups.
  const sums = {};
  for (const { name, passes, fails } of counted.filter((each) => !isTally(each))) {
    const [right, wrong] = sums[name] || [0, 0];
    sums[name] = [right + passes, wrong + fails];
  }
  const rows = Object.keys(sums)
    .sort()
    .map((name) => [sums[name][1] === 0 ? 'ok' : 'FAILED', name, ...sums[name].map(String)]);
  return { title: 'Checks', columns: ['', 'check', 'right', 'wrong'], rows };
}

function outcomes(data) {
  const rows = OUTCOMES.map((name) => {
    const { values } = data.metrics[name] || { values: { count: 0 } };
    // `passes` of a rate counts the samples that were true: requests that failed or were refused.
    return [name.replace('_', ' '), String('passes' in values ? values.passes : values.count)];
  });
  return { title: 'Outcomes', columns: ['', 'count'], rows };
}

// ---- Rendering

function asText(head, tables) {
  const lines = [...head, ''];
  for (const { title, columns, rows } of tables) {
    const all = [columns, ...rows];
    const widths = columns.map((_, place) => Math.max(...all.map((row) => row[place].length)));
    lines.push(title, ...all.map((row) => `  ${row.map((cell, place) => cell.padEnd(widths[place])).join('  ')}`.trimEnd()), '');
  }
  return `\n${lines.join('\n')}\n`;
}

function escaped(text) {
  const named = { '&': '&amp;', '<': '&lt;', '>': '&gt;', '"': '&quot;', "'": '&#39;' };
  return text.replace(/[&<>"']/g, (character) => named[character]);
}

const STYLE = `:root{color-scheme:light dark}body{font:15px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;padding:0 1rem}
table{border-collapse:collapse;width:100%}th,td{text-align:left;padding:.25rem .75rem .25rem 0;border-bottom:1px solid #8884}
h1.failed,tr.failed td{color:#d33}`;

function asPage(head, tables, isPassed) {
  const cells = (tag, row) => row.map((cell) => `<${tag}>${escaped(cell)}</${tag}>`).join('');
  const table = ({ title, columns, rows }) =>
    `<h2>${escaped(title)}</h2>\n<table>\n<tr>${cells('th', columns)}</tr>\n${rows
      .map((row) => `<tr${row[0] === 'FAILED' ? ' class="failed"' : ''}>${cells('td', row)}</tr>`)
      .join('\n')}\n</table>`;
  const [title, ...lines] = head;
  return `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>${escaped(title)}</title>
<style>${STYLE}</style>
<h1${isPassed ? '' : ' class="failed"'}>${escaped(title)}</h1>
${lines.map((line) => `<p>${escaped(line)}</p>`).join('\n')}
${tables.map(table).join('\n')}
</html>
`;
}
