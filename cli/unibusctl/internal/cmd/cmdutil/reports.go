package cmdutil

import (
	"context"
	"sync"
	"time"

	"unibus.internal/bus"
)

// ReportTimeout is the default limit of FetchReports.
const ReportTimeout = 3 * time.Second

// SignedReports holds the reports that a node gives only to an authenticated user, and only while it has a quorum.
// Either may be nil.
type SignedReports struct {
	Cluster   *bus.Cluster // only for admins and auditors
	Attention *bus.Attention

	clusterErr, attentionErr error
}

// ReportScope selects the reports that FetchReports fetches.
type ReportScope int

// The scopes of FetchReports.
const (
	ClusterOnly         ReportScope = iota // the status of all nodes
	ClusterAndAttention                    // also the attention report, which lists the problems in application accounts
)

// FetchReports asks one node for the reports in scope. It fetches nothing if the user has no identity. Errors are kept
// in the result, for WarnOfFailure.
func FetchReports(ctx context.Context, a *App, scope ReportScope) (reports SignedReports) {
	if !a.HasIdentity() {
		return reports
	}

	api, err := a.OpenAPI()
	if err != nil {
		return SignedReports{clusterErr: err}
	}
	defer api.Close()
	ctx, cancel := a.WithTimeout(ctx, ReportTimeout)
	defer cancel()

	var requests sync.WaitGroup
	if scope == ClusterAndAttention {
		requests.Go(func() {
			attention, err := api.Attention(ctx)
			if reports.attentionErr = err; err == nil {
				reports.Attention = &attention
			}
		})
	}

	cluster, err := api.Cluster(ctx)
	if reports.clusterErr = err; err == nil {
		NewHintRewriter(a).ApplyToReport(&cluster) // adapt the suggested commands if this is a local cluster
		reports.Cluster = &cluster
	}

	requests.Wait()
	return reports
}

// BackupStatus returns the cluster's backup status. It is nil unless the user is an admin or auditor and a node has
// responded.
func (r SignedReports) BackupStatus() *bus.BackupStatus {
	if r.Cluster == nil {
		return nil
	}
	return r.Cluster.Backups
}

// WarnOfFailure prints a warning if FetchReports failed, unless the failure was to be expected. isAnyReady says whether
// any node is ready.
func (r SignedReports) WarnOfFailure(a *App, isAnyReady bool) {
	code := bus.CodeOf(r.clusterErr)
	isInSummary := code == bus.Unavailable && a.IsBrief() && !isAnyReady

	switch {
	case isInSummary: // the command's summary already says that no node is ready
	case r.clusterErr != nil && code != bus.Forbidden: // Forbidden is normal for users who aren't admins or auditors
		a.Infof("WARNING: could not get the cluster's status from any node: %v", r.clusterErr)
	case r.attentionErr != nil && isAnyReady:
		a.Infof("WARNING: could not get the status of the application accounts from any node: %v", r.attentionErr)
	}
}
