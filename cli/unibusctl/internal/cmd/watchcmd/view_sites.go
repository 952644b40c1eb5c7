package watchcmd

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// showSites prints a table with one row for each remote site. attention may be nil.
func showSites(a *cmdutil.App, attention *bus.Attention) error {
	if attention == nil || len(attention.Sites) == 0 {
		return nil
	}
	header := table.Row{"site", "link", "version", "to cluster", "to site", "problem"}
	return errors.Join(a.PrintText("\n"), cmdutil.ShowList(a, attention.Sites, header, func(s bus.SiteStatus) table.Row {
		return table.Row{
			siteName(s), describeLink(a, s), wording.OneLine(s.Version), describeBacklog(s.BacklogToCluster), describeBacklog(s.BacklogToSite),
			joinSiteProblems(s),
		}
	}))
}

// noteSites prints one line for each remote site when the output is piped. It prints on stderr, because the tables
// on stdout are stable. attention may be nil.
func noteSites(a *cmdutil.App, attention *bus.Attention) {
	if attention == nil {
		return
	}

	for _, s := range attention.Sites {
		parts := []string{describeLink(a, s)}
		if s.Version != "" {
			parts = append(parts, "nats-server "+s.Version)
		}
		parts = append(parts, "backlog to cluster "+describeBacklog(s.BacklogToCluster), "to site "+describeBacklog(s.BacklogToSite))
		if len(s.Problems) > 0 {
			parts = append(parts, joinSiteProblems(s))
		}
		a.Infof("Site %s: %s", siteName(s), strings.Join(parts, ", "))
	}
}

// noteSiteProblems warns about the remote sites that have problems, so that nobody takes a healthy cluster as a sign
// that its sites are fine. attention may be nil.
func noteSiteProblems(a *cmdutil.App, attention *bus.Attention) {
	if attention == nil {
		return
	}
	for _, s := range attention.Sites {
		if len(s.Problems) > 0 {
			a.Infof("WARNING: Site %s has a problem (%s). For details, run unibusctl status", siteName(s), joinSiteProblems(s))
		}
	}
}

func siteName(s bus.SiteStatus) string { return string(s.Account) + "/" + string(s.Name) }

func describeLink(a *cmdutil.App, s bus.SiteStatus) string {
	switch {
	case s.State == bus.SiteAway && s.Since.IsZero():
		return "never linked"
	case s.State == bus.SiteAway, s.State == bus.SiteLinked:
		return fmt.Sprintf("%s for %s", s.State, cmdutil.AgeOf(a, s.Since))
	}
	return string(s.State)
}

func describeBacklog(messages *uint64) string {
	if messages == nil {
		return "unknown"
	}
	return fmt.Sprint(*messages)
}

func joinSiteProblems(s bus.SiteStatus) string {
	return cmdutil.JoinEach(s.Problems, func(p bus.SiteProblem) string { return string(p) })
}
