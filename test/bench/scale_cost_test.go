package bench

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/test/cluster"
)

// This file measures what one row of BenchmarkScale costs.

// cost is what one run of a row took. Times are in ms.
type cost struct {
	wall       float64
	clusterCPU float64        // includes the cluster's idle work meanwhile
	ownCPU     float64        // of unibusctl, if the row runs it
	peakMiB    float64        // likewise
	requests   map[string]int // to the signed API, by route; counted only in the first round
	err        error
}

func (c cost) String() string {
	if c.err != nil {
		return fmt.Sprintf("failed: %.200s", strings.Join(strings.Fields(c.err.Error()), " "))
	}

	total, busiest := 0, ""
	for _, route := range slices.Sorted(maps.Keys(c.requests)) {
		total += c.requests[route]
		if c.requests[route] > c.requests[busiest] {
			busiest = route
		}
	}
	text := fmt.Sprintf("%.1f ms, %d requests", c.wall, total)
	if c.requests[busiest] > 2 {
		text += fmt.Sprintf(" (%d of %s)", c.requests[busiest], busiest)
	}
	text += fmt.Sprintf(", %.1f ms cluster CPU", c.clusterCPU)
	if c.ownCPU > 0 {
		text += fmt.Sprintf(", %.0f ms own CPU, %.0f MiB", c.ownCPU, c.peakMiB)
	}
	return text
}

// medianCost returns the median of each time and the highest peak of memory, or else the first run that failed.
func medianCost(runs []cost) cost {
	if i := slices.IndexFunc(runs, func(c cost) bool { return c.err != nil }); i >= 0 {
		return runs[i]
	}
	return cost{
		wall:       median(figures(runs, func(c cost) float64 { return c.wall })),
		clusterCPU: median(figures(runs, func(c cost) float64 { return c.clusterCPU })),
		ownCPU:     median(figures(runs, func(c cost) float64 { return c.ownCPU })),
		peakMiB:    slices.Max(figures(runs, func(c cost) float64 { return c.peakMiB })),
		requests:   runs[0].requests,
	}
}

// timed calls do, and stores its times and requests in a.cost. A row calls it once, after its preparations.
func (a *attempt) timed(ctx context.Context, do func() error) error {
	isCounted := a.round == 1 // the metrics of a large cluster take longer to read than most rows
	var requestsBefore map[string]int
	if isCounted {
		var err error
		if requestsBefore, err = a.countRequests(ctx); err != nil {
			return err
		}
	}

	cpuBefore, began := cpuByProcess(a.processes()), time.Now()
	if err := do(); err != nil {
		return err
	}
	a.cost.wall = time.Since(began).Seconds() * 1000
	for pid, used := range cpuByProcess(a.processes()) {
		a.cost.clusterCPU += used - cpuBefore[pid]
	}
	if !isCounted {
		return nil
	}

	requests, err := a.countRequests(ctx)
	if err != nil {
		return err
	}
	a.cost.requests = map[string]int{}
	for route, count := range requests {
		if count > requestsBefore[route] {
			a.cost.requests[route] = count - requestsBefore[route]
		}
	}
	return a.checkRoutesUsed()
}

// checkRoutesUsed returns an error if the row claims to time a route of the signed API, but sent no request to it.
func (a *attempt) checkRoutesUsed() error {
	for _, route := range a.alsoUses {
		if strings.Contains(route, " /v1/") && a.cost.requests[route] == 0 && !a.isOlder {
			return fmt.Errorf("there was no request to %s", route)
		}
	}
	return nil
}

// clusterProcesses identifies the running processes of a cluster.
type clusterProcesses struct {
	pids      []int
	adminURLs []string // of the membership services
}

// processes returns those of the cluster that the row uses.
func (a *attempt) processes() (p clusterProcesses) {
	if a.has("local") {
		return a.localProcesses()
	}
	for _, i := range a.Nodes() {
		p.adminURLs = append(p.adminURLs, a.AdminURL(i, cluster.Membership))
		for _, service := range cluster.Services() {
			p.pids = append(p.pids, a.PID(i, service))
		}
	}
	return p
}

func cpuByProcess(p clusterProcesses) map[int]float64 {
	used := map[int]float64{}
	for _, pid := range p.pids {
		if ms, err := processCPU(pid); err == nil && pid != 0 { // it fails if the process has ended
			used[pid] = ms
		}
	}
	return used
}

// requestCounter matches a series of the metric that counts the requests to the signed API.
var requestCounter = regexp.MustCompile(`(?m)^unibus_http_requests_total\{.*method="(\w+)",route="(/v1/[^"]*)"\} (\S+)$`)

// countRequests returns how many API requests the nodes have served, by route, such as "GET /v1/users".
func (a *attempt) countRequests(ctx context.Context) (map[string]int, error) {
	counts := map[string]int{}
	for _, url := range a.processes().adminURLs {
		_, metrics, err := cluster.Get(ctx, url+"/metrics")
		if err != nil && !a.has("local") { // some rows stop the local cluster's services
			return nil, fmt.Errorf("count the requests: %w", err)
		}
		for _, match := range requestCounter.FindAllStringSubmatch(metrics, -1) {
			count, err := strconv.ParseFloat(match[3], 64)
			if err != nil {
				return nil, err
			}
			counts[match[1]+" "+match[2]] += int(count)
		}
	}
	return counts, nil
}
