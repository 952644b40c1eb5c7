package bench

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"unibus.internal/test/cluster"
)

// table prints a benchmark run as Markdown, each row as soon as it is measured.
type table struct{ io.Writer }

func (t table) row(measure, aim, format string, values ...any) {
	fmt.Fprintf(t, "| %-58s | %-26s | %-18s |\n", measure, fmt.Sprintf(format, values...), aim)
}

// bottleneckLabel labels the row below a figure, which names the resource that limits it.
const bottleneckLabel = "  bound by"

// bottleneck returns the resource that limits a measure, and how busy the processors were.
// Its arguments are the processor time of each part, in ms per second.
func bottleneck(servers, services, clients float64) string {
	percent := 100 / float64(1000*runtime.NumCPU())
	idle := max(0, 100-(servers+services+clients)*percent)
	by := "processors"
	if idle > 30 {
		by = "disks, network and waiting"
	}
	return fmt.Sprintf("%s (nats-servers %.0f %%, services %.0f %%, clients %.0f %%, idle %.0f %%)",
		by, servers*percent, services*percent, clients*percent, idle)
}

// bottleneckOf returns the result of bound for the time in which do runs.
func (w *world) bottleneckOf(do func()) string {
	look := func() [3]float64 {
		return [3]float64{w.cpu(cluster.NATS), w.cpu(cluster.Membership) + w.cpu(cluster.Authcallout), w.ownCPU()}
	}
	began, before := time.Now(), look()
	do()
	now, s := look(), time.Since(began).Seconds()
	return bottleneck((now[0]-before[0])/s, (now[1]-before[1])/s, (now[2]-before[2])/s)
}

// head prints the conditions of the measurements, and begins the table.
func (t table) head(format string, values ...any) {
	fmt.Fprintf(t, "\n%s, %d CPUs (%s), %s. %s\n\n",
		time.Now().UTC().Format(time.DateOnly), runtime.NumCPU(), cpuModel(), runtime.Version(), fmt.Sprintf(format, values...))
	t.row("measure", "aim", "result")
	t.row("---", "---", "---")
}

func cpuModel() string {
	info, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(info)) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}

// medianBy returns the median of one figure over all rounds. spread also returns its
// range.
func medianBy(storms []stormResult, of func(stormResult) float64) float64 {
	return median(figures(storms, of))
}

func spread(storms []stormResult, of func(stormResult) float64, format string) string {
	all := figures(storms, of)
	return fmt.Sprintf(format+" ("+format+" to "+format+")", median(all), slices.Min(all), slices.Max(all))
}

func figures[T any](rounds []T, of func(T) float64) []float64 {
	all := make([]float64, len(rounds))
	for i, r := range rounds {
		all[i] = of(r)
	}
	return all
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// quantile returns the value that the share q of all values does not exceed.
func quantile(values []time.Duration, q float64) time.Duration {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[min(int(q*float64(len(sorted))), len(sorted)-1)]
}

func ms(d time.Duration) string { return fmt.Sprintf("%.1f ms", float64(d.Microseconds())/1000) }
