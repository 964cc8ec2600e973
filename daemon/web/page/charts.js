// The charts of the last 15 minutes.
import { element, section } from "./dom.js";
import { clock, count, duration, rate } from "./format.js";

const height = 170;
const kinds = [
  { title: "IOPS", format: count, least: 10, series: { read: "read_iops", write: "write_iops" } },
  { title: "Throughput", format: rate, least: 4096, series: { read: "read_bytes_per_second", write: "write_bytes_per_second" } },
  { title: "Latency", format: duration, least: 0.001, series: { p99: "p99_seconds", slowest: "slowest_seconds" } },
];

/** @type {(name: string) => () => string} */
const color = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);

export class Charts {
  /** @type {{at: string, subject: string}[]} */
  failovers = [];

  /** @param {HTMLElement} parent */
  constructor(parent) {
    this.plots = kinds.map((kind) => {
      const holder = element("div", { role: "img", "aria-label": `${kind.title} over time` });
      parent.append(section([kind.title, element("small", {}, "time in UTC")], holder));
      const plot = new uPlot(this.options(kind), [[], [], []], holder);
      new ResizeObserver(() => requestAnimationFrame(() => plot.setSize({ width: holder.clientWidth || 300, height }))).observe(holder);
      return plot;
    });
  }

  /** @param {typeof kinds[0]} kind */
  options(kind) {
    const axis = { stroke: color("soft"), grid: { stroke: color("line"), width: 1 }, ticks: { show: false } };
    const lines = Object.keys(kind.series).map((label, i) => ({
      label, stroke: color(i ? "second" : "first"), width: 1.5, points: { show: false }, value: (_, v) => (v == null ? "–" : kind.format(v)),
    }));
    const steps = kind.format === rate ? { incrs: Array.from({ length: 44 }, (_, i) => 2 ** i) } : {};
    return {
      width: 300, height, padding: [null, 28, null, null], cursor: { sync: { key: "time" }, drag: { x: false } },
      scales: {
        x: { range: ({ data: [times] }) => [Math.min(times[0] ?? 0, (times.at(-1) ?? 0) - 30), times.at(-1) ?? 0] },
        y: { range: (_, __, most) => [0, Math.max(most * 1.15, kind.least)] },
      },
      axes: [
        { ...axis, size: 28, space: 80, values: (plot, all) => all.map((at) => (plot.data[0].length > 0 ? clock(at * 1000) : "")) },
        { ...axis, ...steps, size: 72, values: (_, all) => all.map((v) => (v ? kind.format(v) : "0")) },
      ],
      series: [{}, ...lines],
      hooks: { draw: kind.format === duration ? [(plot) => this.markFailovers(plot)] : [] },
    };
  }

  /** @param {uPlot} plot */
  markFailovers(plot) {
    const { ctx, bbox } = plot;
    ctx.save();
    Object.assign(ctx, { fillStyle: color("bad")(), textBaseline: "bottom" });
    for (const event of this.failovers) {
      const x = Math.min(plot.valToPos(Date.parse(event.at) / 1000, "x", true), bbox.left + bbox.width);
      if (x < bbox.left) continue;
      ctx.textAlign = x > bbox.left + bbox.width / 2 ? "right" : "left";
      ctx.fillRect(x, bbox.top, devicePixelRatio, bbox.height);
      if (event === this.failovers.at(-1)) ctx.fillText(`failover ${event.subject}`, x, bbox.top);
    }
    ctx.restore();
  }

  /** @type {(samples: Record<string, number>[], failovers: Charts["failovers"]) => void} */
  show(samples, failovers) {
    this.failovers = failovers;
    // A point without values after the last sample before a gap makes uPlot end the line there.
    const points = samples.flatMap((s, i) => (samples[i + 1]?.at > s.at + 1 ? [s, { at: s.at + 1 }] : [s]));
    this.plots.forEach((plot, i) => {
      plot.setData(["at", ...Object.values(kinds[i].series)].map((key) => points.map((p) => p[key] ?? null)));
      if (plot.cursor.idx == null) plot.setLegend({ idx: points.length > 0 ? points.length - 1 : null });
    });
  }
}
