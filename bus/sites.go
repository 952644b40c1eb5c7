package bus

import "time"

// SiteStatus describes a remote site: a machine user whose login token connects a NATS leaf node to an application account.
type SiteStatus struct {
	Name    Handle     `json:"site" doc:"The name of the remote site, which is the username that its leaf node logs in with."`
	Account AppAccount `json:"app_account" doc:"The application account that the site's leaf node connects to."`
	State   SiteState  `json:"state" doc:"The site's state: linked (connected), away (disconnected), or unknown if the node that it may be connected to isn't reporting."`
	Since   time.Time  `json:"since,omitzero" doc:"When the site connected or, if it is disconnected, when it was last seen. Omitted if it has never connected."`
	Links   int        `json:"links" doc:"The number of open leaf node connections. A site with three servers has three."`
	Version string     `json:"version,omitempty" doc:"The nats-server version that the site reports."`

	// The backlogs are nil while they are unknown, for example while the site is away.
	BacklogToCluster *uint64 `json:"backlog_to_cluster" doc:"How many messages the cluster's streams still have to mirror or source from this leaf node, or null if unknown."`
	BacklogToSite    *uint64 `json:"backlog_to_site" doc:"How many messages this leaf node's streams still have to mirror or source from the cluster, or null if unknown."`

	Problems []SiteProblem `json:"problems" doc:"Codes for the site's problems, most serious first: cloned (two hosts run as the same site), rewound (its stream went back to earlier sequence numbers), stale_mirror (its mirror skips new messages), outdated (old nats-server) or flapping (its link keeps failing)."`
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
