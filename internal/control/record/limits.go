package record

import "time"

const (
	// MaxAccessRequests is how many access requests a user can make within AccessRequestTTL. Each may page somebody.
	MaxAccessRequests = 5
	// AccessRequestTTL is how long an access request stays pending.
	AccessRequestTTL = 12 * time.Hour
)

const (
	// MaxForwards is the maximum number of forwarders in a cluster, and ForwardsPerUser is the maximum for one person. Each
	// forwarder uses up to 60 KB of a 32 MiB store that is shared with invites. A removed forwarder counts toward the
	// limits until its record expires a month later.
	MaxForwards, ForwardsPerUser = 200, 20
)

// MaxIssuers is how many issuers of workload tokens a cluster can trust.
const MaxIssuers = 100

// MemberStorageFraction is the fraction of a store's capacity that non-admin users may fill. It is reported as the store's
// Limit. The rest is reserved for admins.
const MemberStorageFraction = 0.8

// ImminentLoss is the period within which a [bus.UserOutcome] counts an upcoming expiry as a loss of access.
const ImminentLoss = 24 * time.Hour

// MaxSequences is the maximum encoded length, in bytes, of each set of sequences in a room's record, except for that of the
// deleted messages: see [bus.MaxDeletedSetBytes].
const MaxSequences = 4 << 10

const (
	// MaxHomeUsers is the number of unrevoked users that an application account may be the home of.
	MaxHomeUsers = 200
	// MaxHomeInvites is the number of stored invites, including used and withdrawn ones, that an account may be the home of.
	MaxHomeInvites = 100
)
