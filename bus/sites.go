package bus

import "time"

// SiteStatus describes a remote site: a machine user whose login token connects a NATS leaf node to an application account.
type SiteStatus struct {
	Name    Handle     `json:"site"`
	Account AppAccount `json:"app_account"`
	State   SiteState  `json:"state" doc:"linked, away, or unknown while the node that may have its link isn't reporting"`
	Since   time.Time  `json:"since,omitzero" doc:"when it linked, or when it was last seen; absent if it has never been seen"`
	Links   int        `json:"links" doc:"open leaf node connections; a site with three servers has three"`
	Version string     `json:"version,omitempty" doc:"its nats-server version, as the site reports it"`

	// The backlogs are nil while they are unknown, for example while the site is away.
	BacklogToCluster *uint64 `json:"backlog_to_cluster" doc:"messages that the cluster's streams have yet to copy from the site; null if unknown"`
	BacklogToSite    *uint64 `json:"backlog_to_site" doc:"messages that the site's streams have yet to copy from the cluster; null if unknown"`

	Problems []SiteProblem `json:"problems" doc:"any of cloned, rewound, stale_mirror, outdated and flapping, the worst first"`
}

// SiteState says whether a site is connected.
type SiteState string

// The states of a site.
const (
	SiteLinked  SiteState = "linked"
	SiteAway    SiteState = "away"
	SiteUnknown SiteState = "unknown" // the node that may have its link isn't reporting
)

// SiteProblem is something that is wrong with a site. Later releases may add problems.
type SiteProblem string

// The problems of a site.
const (
	SiteCloned      SiteProblem = "cloned"       // two machines run with its configuration
	SiteRewound     SiteProblem = "rewound"      // one of its streams reuses sequence numbers
	SiteStaleMirror SiteProblem = "stale_mirror" // one of its mirrors is ahead of the cluster's stream
	SiteOutdated    SiteProblem = "outdated"     // its nats-server is too old to copy streams safely
	SiteFlapping    SiteProblem = "flapping"     // its link keeps failing
)
