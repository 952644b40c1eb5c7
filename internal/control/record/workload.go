package record

import (
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	// MaxWorkloadLogins is the number of workload logins that a machine may have.
	MaxWorkloadLogins = 20
	// MaxWorkloadTokenSize, in bytes, leaves room for the rest of a client's CONNECT in the 4 KB that a server reads.
	MaxWorkloadTokenSize = 3700
	// MaxWorkloadTokenLifetime limits how long a stolen token works. A token cannot be limited to one use, because each reconnect
	// may send the same token.
	MaxWorkloadTokenLifetime = 24 * time.Hour
	// IssuerClockTolerance is how far an issuer's clock may differ from that of the nodes.
	IssuerClockTolerance = 5 * time.Second
)

func validateWorkloadLogin(w bus.WorkloadLogin) error {
	if _, err := bus.ParseLoginTokenID(w.ID); err != nil {
		return err
	}
	if _, err := bus.ParseWorkloadName(w.Name); err != nil {
		return err
	}
	return w.Validate()
}

// IsWorkloadToken reports whether text has the form of a JSON Web Token. It does not verify the token.
func IsWorkloadToken(text string) bool {
	return strings.HasPrefix(text, "ey") && strings.Count(text, ".") == 2
}

// WorkloadLogins returns the workload logins in the user's record, including those that have ended, sorted by name. The
// caller must not modify the list.
func (u User) WorkloadLogins() []bus.WorkloadLogin {
	if u.Workloads == nil {
		return nil
	}
	return *u.Workloads
}

// WithWorkloadLogins returns u with these workload logins in place of the former ones.
func (u User) WithWorkloadLogins(logins []bus.WorkloadLogin) User {
	u.Workloads = nil
	if len(logins) > 0 {
		u.Workloads = &logins
	}
	return u
}

// WorkloadLogin returns the user's workload login with this ID, which may have ended.
func (u User) WorkloadLogin(id string) (bus.WorkloadLogin, bool) {
	for _, w := range u.WorkloadLogins() {
		if w.ID == id {
			return w, true
		}
	}
	return bus.WorkloadLogin{}, false
}

// WorkloadEnd returns the reason why u's workload login w has permanently stopped working at now, or "" if it hasn't. A
// workload login lets a machine user log in with tokens from a platform such as Kubernetes.
//
// A suspension, the user's expiry and a key rotation don't end a workload login, although they do end a login token.
// The difference is that a workload login has no secret of its own that could have been stolen. A suspension does
// invalidate the tokens that the platform issued before it: see OldestWorkloadToken.
func (u User) WorkloadEnd(w bus.WorkloadLogin, now time.Time) bus.TokenEnd {
	_, hasGrant := u.GrantFor(w.Account, now)
	switch {
	case w.Ended != "": // the end has already been recorded
		return w.Ended
	case u.Status == bus.Revoked:
		return bus.TokenInterrupted // there is no separate reason for a revoked user
	case !hasGrant:
		return bus.TokenGrantEnded // the user has lost access to the application account
	case !u.Kind().IsMachine():
		return bus.TokenNoMachine // only machine users can have workload logins
	}
	return ""
}

// OldestWorkloadToken returns the earliest issue time that a token may have to be accepted by u's workload login w.
// Tokens from before a suspension are rejected, with a margin in case the issuer's clock is ahead.
func (u User) OldestWorkloadToken(w bus.WorkloadLogin) time.Time {
	if u.InterruptedAt != nil && u.InterruptedAt.Add(IssuerClockTolerance).After(w.NotBefore) {
		return u.InterruptedAt.Add(IssuerClockTolerance)
	}
	return w.NotBefore
}

// WorkloadInfo returns the description of w, a workload login of u.
func (u User) WorkloadInfo(w bus.WorkloadLogin, now time.Time) bus.WorkloadInfo {
	w.Ended = u.WorkloadEnd(w, now)
	w.NotBefore = u.OldestWorkloadToken(w)
	return bus.WorkloadInfo{WorkloadLogin: w, NKey: u.Key.NKey(), Handle: u.Handle}
}

// IssuerKeyIDs returns the ID of each key.
func IssuerKeyIDs(keys []bus.IssuerKey) (ids []string) {
	for _, k := range keys {
		ids = append(ids, k.ID)
	}
	return ids
}
