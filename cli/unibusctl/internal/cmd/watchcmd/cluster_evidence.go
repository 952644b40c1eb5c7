package watchcmd

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/tick"
)

// fetchHealth requests the health of each configured API address, and adapts the suggested commands to the cluster in
// use.
func fetchHealth(ctx context.Context, a *cmdutil.App) ([]nodes.Health, error) {
	health, err := a.Endpoints().Health(ctx)
	cmdutil.NewHintRewriter(a).ApplyToHealth(health)
	return health, err
}

// fetchStatus collects what `cluster status` shows, with concurrent requests. It returns the evidence about the nodes
// and streams, and the list of problems in application accounts and upcoming expiries (attention), which may be nil.
// Only a failure to ask the nodes for their health is an error. Other failures are printed as warnings.
func fetchStatus(ctx context.Context, a *cmdutil.App) (nodes.Evidence, *bus.Attention, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Start the slower requests in the background, and meanwhile ask each node for its health.
	evidence := nodes.Evidence{Streams: []nodes.StreamHealth{}}
	var reports cmdutil.SignedReports // the cluster report and the attention list, which need a login
	var healthErr, streamsErr error
	var requests sync.WaitGroup
	requests.Go(func() { reports = cmdutil.FetchReports(ctx, a, cmdutil.ClusterAndAttention) })
	if a.Settings.Direct {
		requests.Go(func() { evidence.Streams, streamsErr = fetchStreamHealth(ctx, a.Endpoints()) })
	}
	if a.SettingSource("nats-url") != "default" { // only if configured: the default address need not be this cluster's
		requests.Go(func() { evidence.ClosedPorts = a.Endpoints().TryClientPorts(ctx) })
	}

	evidence.Health, healthErr = fetchHealth(ctx, a)
	isAnyReady := nodes.CountReady(evidence.Health) > 0

	// If no node is ready, the background requests will probably fail. Start a timer that cancels them after
	// ReportTimeout, so that a long --timeout doesn't delay the output.
	if !isAnyReady {
		timer := time.AfterFunc(cmdutil.ReportTimeout, cancel)
		defer timer.Stop()
	}
	requests.Wait()
	if healthErr != nil {
		return evidence, nil, healthErr
	}

	// The requests may have revealed that a node was replaced. If so, switchToNewAddresses changes a.Settings.APIURL
	// and fetches the health again. The check of the client ports was then made against the old node, so discard it.
	urlsBefore := a.Settings.APIURL
	evidence.Health = switchToNewAddresses(ctx, a, evidence.Health)
	if a.Settings.APIURL != urlsBefore {
		evidence.ClosedPorts = nil
	}

	if streamsErr != nil {
		a.Infof("WARNING: cannot check the streams: %v", streamsErr)
	}
	reports.WarnOfFailure(a, isAnyReady)

	// Use the cluster report to name the nodes that didn't respond. If it lags behind the nodes' own responses, wait
	// briefly for a newer one.
	evidence.Report = reports.Cluster
	if evidence.Report != nil {
		nodes.IdentifyUnreachable(evidence.Health, evidence.Report.Nodes)
		evidence.Report = awaitCurrentReport(ctx, a, evidence)
	}
	return evidence, reports.Attention, nil
}

const (
	// lateReportTimeout is long enough for a node to send two reports to the others.
	lateReportTimeout  = 5 * time.Second
	lateReportInterval = 500 * time.Millisecond
)

// awaitCurrentReport returns the report about the whole cluster that is in evidence. That report lags behind just after
// a node has come back, and then disagrees with the node's own health response. In that case it polls for a newer
// report, for up to lateReportTimeout. It doesn't wait during an outage.
func awaitCurrentReport(ctx context.Context, a *cmdutil.App, evidence nodes.Evidence) *bus.Cluster {
	ctx, cancel := context.WithTimeout(ctx, a.Endpoints().StepTimeout(lateReportTimeout))
	defer cancel()

	for {
		verdict := nodes.Assess(evidence, a.Now())
		hasOutage := len(verdict.Missing())+len(verdict.LinkProblems()) > 0
		if hasOutage || !slices.ContainsFunc(verdict.Nodes, isReportOutdated) || tick.Pause(ctx, lateReportInterval) != nil {
			return evidence.Report
		}
		evidence.Report = cmp.Or(cmdutil.FetchReports(ctx, a, cmdutil.ClusterOnly).Cluster, evidence.Report)
	}
}

// isReportOutdated reports whether a node's own response and the cluster report disagree about whether it is serving.
func isReportOutdated(n nodes.NodeVerdict) bool {
	return n.Health != nil && n.Report != nil && n.Health.Ready != (n.Report.Status == bus.NodeServing)
}

// switchToNewAddresses handles nodes whose address has changed. The API client saves new addresses in the profile when it
// learns of them. If that has just removed an address, switchToNewAddresses switches a's settings to the new ones and
// fetches the nodes' health again, because the old address would count as a node that is down. Otherwise it returns
// health unchanged.
func switchToNewAddresses(ctx context.Context, a *cmdutil.App, health []nodes.Health) []nodes.Health {
	before := a.Settings.Profile
	if before.Dir == "" || !strings.HasPrefix(a.SettingSource("api-url"), "profile ") { // the addresses don't come from a profile
		return health
	}

	// Read the profile from disk again. An absolute path keeps OpenProfile from taking it for a profile name.
	dir, err := filepath.Abs(before.Dir)
	if err != nil {
		return health
	}
	after, err := client.OpenProfile(a.Getenv, dir)
	isGone := func(url string) bool { return !slices.Contains(after.APIURLs, url) }
	if err != nil || !slices.ContainsFunc(before.APIURLs, isGone) {
		return health
	}

	a.Settings.Profile.APIURLs = after.APIURLs
	a.Settings.APIURL = strings.Join(after.APIURLs, ",")
	if fresh, err := fetchHealth(ctx, a); err == nil {
		return fresh
	}
	return health
}
