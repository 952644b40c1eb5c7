package bench

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// operationTimeout ends an operation that is too slow to be worth timing.
const operationTimeout = 3 * time.Minute

// BenchmarkScale times the commands, API routes, SDK calls and web UI requests at several sizes of cluster, in turns with
// olderRelease. It ends with a list of those that it doesn't time. README.md describes its settings.
func BenchmarkScale(b *testing.B) {
	run := &scaleRun{
		table: table{os.Stdout}, rounds: sized(3, 1), only: regexp.MustCompile(os.Getenv("UNIBUS_BENCH_ONLY")),
		known: map[string]bool{}, timed: map[string]bool{}, smallest: map[string]cost{},
	}
	sizes := cmp.Or(os.Getenv("UNIBUS_BENCH_SIZES"), sized("50:1:3 5000:10:100 5000:50:100 50000:100:1000", "50:1:1 200:3:3"))
	for text := range strings.FieldsSeq(sizes) {
		var size clusterSize
		if _, err := fmt.Sscanf(text, "%d:%d:%d", &size.users, &size.accounts, &size.streams); err != nil || !size.isValid() {
			b.Fatalf("invalid size %q: want USERS:ACCOUNTS:STREAMS, with %d users for the first account", text, shopUsers)
		}
		b.Run(text, func(b *testing.B) { run.measureSize(b, size) })
	}
	run.printUntimed()
}

// operation is something that a user asks for and waits for.
type operation struct {
	label  string
	covers string // the entry in scaleRun.known that it times, if any
	isNew  bool   // olderRelease can't do it
	// run performs it for the n-th time on a cluster. Operations run in order, so it can use what earlier ones did for n.
	run func(ctx context.Context, w *scaleWorld, n int) (processUsage, error)
}

// processUsage is what an operation took in a unibusctl process.
type processUsage struct {
	cpu     float64 // in ms
	peakMiB float64
}

// cost is what one run of an operation took.
type cost struct {
	processUsage
	wall, clusterCPU float64 // in ms; clusterCPU includes the cluster's idle work meanwhile
	requests         float64 // to the API
	err              error
}

func (c cost) String() string {
	if c.err != nil {
		return fmt.Sprintf("failed: %.150s", strings.Join(strings.Fields(c.err.Error()), " "))
	}
	text := fmt.Sprintf("%.1f ms, %.0f requests, %.1f ms cluster CPU", c.wall, c.requests, c.clusterCPU)
	if c.cpu > 0 {
		text += fmt.Sprintf(", %.0f ms own CPU, %.0f MiB", c.cpu, c.peakMiB)
	}
	return text
}

// medianCost returns the median of each figure, or the first run that failed.
func medianCost(runs []cost) cost {
	if i := slices.IndexFunc(runs, func(c cost) bool { return c.err != nil }); i >= 0 {
		return runs[i]
	}
	of := func(figure func(cost) float64) float64 { return median(figures(runs, figure)) }
	return cost{
		wall: of(func(c cost) float64 { return c.wall }), clusterCPU: of(func(c cost) float64 { return c.clusterCPU }),
		cpu: of(func(c cost) float64 { return c.cpu }), peakMiB: of(func(c cost) float64 { return c.peakMiB }),
		requests: of(func(c cost) float64 { return c.requests }),
	}
}

// scaleRun is one run of BenchmarkScale.
type scaleRun struct {
	table
	rounds       int
	only         *regexp.Regexp  // selects operations by label
	known, timed map[string]bool // entries such as "command user list" and "route GET /v1/users"
	smallest     map[string]cost // by label, at the first size
}

func (r *scaleRun) measureSize(b *testing.B, size clusterSize) {
	ours := newScaleWorld(b, "", size)
	var older *scaleWorld
	if os.Getenv("UNIBUS_BENCH_ALONE") == "" {
		older = newScaleWorld(b, cluster.Released(b, olderRelease), size)
	}
	routes, commands := readRoutes(ours), knownCommands(ours)
	for _, name := range slices.Concat(commands, knownRoutes(routes), knownSDKCalls(), knownUIRequests(b)) {
		r.known[name] = true
	}

	r.head("%s. Medians of %d runs.", size, r.rounds)
	for _, op := range slices.Concat(routeOperations(routes), sdkOperations(), commandOperations(commands)) {
		r.compare(op, size, ours, older)
	}

	// A running UI polls the API, so it starts last.
	ours.adminUI = ours.startWebUI(nil)
	if older != nil {
		older.adminUI = older.startWebUI(nil)
	}
	for _, op := range uiOperations() {
		r.compare(op, size, ours, older)
	}
	ours.ownerUI = ours.startWebUI(ours.ownerEnv())
	r.compare(ownerUIOperation(), size, ours, older)
}

// compare runs op on both clusters in turns, and prints their costs. older may be nil.
func (r *scaleRun) compare(op operation, size clusterSize, ours, older *scaleWorld) {
	if !r.only.MatchString(op.label) {
		return
	}
	sides := []func() cost{r.runner(op, ours)}
	if older != nil && !op.isNew {
		sides = append(sides, r.runner(op, older))
	}
	results := alternate(r.rounds, sides...)

	label, result := fmt.Sprintf("%s (%s)", op.label, size), medianCost(results[0])
	growth := ""
	if first, ok := r.smallest[op.label]; !ok {
		r.smallest[op.label] = result
	} else if first.err == nil && result.err == nil {
		growth = fmt.Sprintf("; %.1fx the first size", result.wall/first.wall)
	}
	r.row(label, "", "%s%s", result, growth)
	if len(results) > 1 {
		r.row(label+olderLabel, "", "%s", medianCost(results[1]))
	}

	if result.err != nil {
		ours.T.Errorf("%s: %v", op.label, result.err)
	}
	r.timed[op.covers] = true
}

// runner returns a function that runs op once more on w. It counts the API routes that op calls as timed.
func (r *scaleRun) runner(op operation, w *scaleWorld) func() cost {
	n := 0
	return func() (c cost) {
		n++
		ctx, cancel := context.WithTimeout(w.T.Context(), operationTimeout)
		defer cancel()

		requestsBefore := w.requestsByRoute()
		cpuBefore, began := w.clusterCPU(), time.Now()
		c.processUsage, c.err = op.run(ctx, w, n)
		c.wall = time.Since(began).Seconds() * 1000
		c.clusterCPU = w.clusterCPU() - cpuBefore

		for route, count := range w.requestsByRoute() {
			if count > requestsBefore[route] {
				c.requests += count - requestsBefore[route]
				r.timed["route "+route] = true
			}
		}
		return c
	}
}

// printUntimed lists the commands, routes, SDK calls and UI requests that no operation has covered.
func (r *scaleRun) printUntimed() {
	untimed := map[string][]string{}
	totals := map[string]int{}
	for _, entry := range slices.Sorted(maps.Keys(r.known)) {
		kind, name, _ := strings.Cut(entry, " ")
		totals[kind]++
		if !r.timed[entry] {
			untimed[kind] = append(untimed[kind], name)
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(untimed)) {
		fmt.Fprintf(r, "\nNot timed (%s, %d of %d): %s\n", kind, len(untimed[kind]), totals[kind], strings.Join(untimed[kind], ", "))
	}
}

func (w *world) clusterCPU() float64 {
	return w.cpu(cluster.NATS) + w.cpu(cluster.Membership) + w.cpu(cluster.Authcallout)
}

// requestCounter matches a series of the metric that counts the requests to the signed API.
var requestCounter = regexp.MustCompile(`(?m)^unibus_http_requests_total\{.*method="(\w+)",route="(/v1/[^"]*)"\} (\S+)$`)

// requestsByRoute returns how many API requests the nodes have served, by route, such as "GET /v1/users".
func (w *world) requestsByRoute() map[string]float64 {
	counts := map[string]float64{}
	for _, i := range w.Nodes() {
		metrics, err := w.Metrics(w.T.Context(), i, cluster.Membership)
		if err != nil {
			w.T.Fatal(err)
		}
		for _, match := range requestCounter.FindAllStringSubmatch(metrics, -1) {
			var count float64
			if _, err := fmt.Sscan(match[3], &count); err != nil {
				w.T.Fatal(err)
			}
			counts[match[1]+" "+match[2]] += count
		}
	}
	return counts
}
