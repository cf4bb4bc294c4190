import type { VNode } from "preact";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { count } from "./ui";

const COLORS = ["#1f7ac0", "#1d9a6c", "#c98a14"];
const FAILURE_COLOR = "#cf4444";
const FAILURES = ["dead", "server errors"];
const HEIGHT = 170;

const clock = (seconds: number): string => new Date(seconds * 1000).toLocaleTimeString([], { hour12: false });

/** The legend shows the sample under the pointer, or else the latest. */
const legend = (format: (value: number) => string): uPlot.Series.Value => (plot, pointed, series, index) => {
  const value = index == null ? plot.data?.[series]?.at(-1) : pointed;
  return value == null ? "no data" : format(value);
};

const line = (label: string, index: number): uPlot.Series => ({
  label,
  stroke: FAILURES.includes(label) ? FAILURE_COLOR : COLORS[index],
  width: 2,
  points: { show: false },
  value: legend(count),
});

/** Each sample is a time in seconds, then one value for each label. Null leaves a gap. */
export function Chart({ title, labels, samples }: { title: string; labels: string[]; samples: (number | null)[][] }): VNode {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  useEffect(() => {
    const axis: uPlot.Axis = { stroke: "#7b8794", grid: { stroke: "#7b879426" } };
    const series = [{ value: legend(clock) }, ...labels.map(line)];
    const scales: uPlot.Scales = {
      x: { range: (_plot, min, max) => [Math.min(min, max - 60), max] },
      y: { range: (_plot, _min, max) => [0, Math.max(4, max * 1.1)] },
    };
    const chart = new uPlot({ title, width: 300, height: HEIGHT, series, scales, axes: [{ ...axis, space: 90, size: 34, values: (_plot, ticks) => ticks.map(clock) }, { ...axis, size: 70 }] }, [], element.current!);
    const observer = new ResizeObserver(([entry]) => chart.setSize({ width: entry.contentRect.width, height: HEIGHT }));
    observer.observe(element.current!);
    plot.current = chart;
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, []);
  const column = (index: number): (number | null)[] => samples.map((sample) => sample[index]);
  useEffect(() => plot.current?.setData([column(0) as number[], ...labels.map((_, index) => column(index + 1))]), [samples]);
  return <div class="chart" ref={element} data-samples={samples.length} />;
}
