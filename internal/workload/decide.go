// Package workload verifies the tokens that platforms such as Kubernetes issue to pods and CI jobs. It decides whether a
// token may log in, and as which machine user.
//
// The decision uses only the records passed in, with no network calls or writes, and the result never contains the token.
// The auth service and the command that explains rejected logins call the same function, so they can't disagree.
package workload

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// The reasons for which a token is not admitted. They are labels of metrics, and stand in the audit log.
const (
	Malformed  = "workload_malformed"
	NoLogin    = "workload_audience"
	Issuer     = "workload_issuer"
	UnknownKey = "workload_unknown_key"
	Signature  = "workload_signature"
	Claim      = "workload_claim"
	Ended      = "workload_ended"
	Restored   = "workload_restored"
	Lifetime   = "workload_lifetime"
	Expired    = "workload_expired"
	Early      = "workload_early"
	Outdated   = "workload_outdated" // see access.Access.ForLogin
)

// IsTemporary reports whether a reason may pass without any change to the program: with a fetch, a renewed token, or an access file
// after a restore. Such a login is closed and not refused, because after two refusals most clients stop for good.
func IsTemporary(reason string) bool {
	return reason == UnknownKey || reason == Early || reason == Outdated || reason == Restored
}

// KeyRequestPrefix, with an issuer's name, is the subject in account CTRL on which an auth service says that it has seen an unknown
// key. It has the form unibus.ask.*.*, which every release's accounts.conf allows.
const KeyRequestPrefix = "unibus.ask.issuer-keys."

// Verdict is the decision about a token.
type Verdict struct {
	Reason string // empty: the token proves Login
	Detail string // for an admin; it may quote claims

	// Machine and Workload are what the token's audience selects. Unless IsOwn is set, anybody may have chosen that audience.
	Machine  bus.User
	Workload bus.WorkloadLogin

	// IsOwn is set if the issuer has signed the token, for the repository, project or subject of the rule. A signature alone is
	// not enough: on a public platform anybody gets a signed token with any audience.
	IsOwn bool
	Login access.Login // set if IsOwn is
}

// Decide checks a token against the records at state.Now. It is a pure function. If it finds no reason to refuse the token,
// access.Access.ForLogin decides the rest, as for any login.
func Decide(state access.State, text string) (v Verdict) {
	t, err := parseToken(text)
	if err != nil {
		return v.fail(Malformed, "%v", err)
	}
	if len(t.audiences) != 1 { // the service behind another audience could replay the token here
		return v.fail(NoLogin, "the token has %d audiences, and must have one", len(t.audiences))
	}
	var isSelected bool
	if v.Machine, v.Workload, isSelected = state.WorkloadByAudience(t.audiences[0]); !isSelected {
		return v.fail(NoLogin, "no workload login has the audience %.200q", t.audiences[0])
	}
	issuer, isRegistered := state.Issuer(v.Workload.Issuer)
	if !isRegistered {
		return v.fail(Issuer, "issuer %s is removed, or its record cannot be read", v.Workload.Issuer)
	}
	if t.issuer == "" {
		return v.fail(Issuer, "the token has no claim iss: set its platform's issuer to %s, in SPIRE with jwt_issuer", issuer.URL)
	}
	if t.issuer != issuer.URL {
		return v.fail(Issuer, "the token is from %.200q, and issuer %s is %s", t.issuer, issuer.Name, issuer.URL)
	}
	end := v.Machine.WorkloadEnd(v.Workload, state.Now)
	if v = v.checkSignature(t, issuer); v.Reason == UnknownKey && end != "" && end != bus.TokenRestored {
		return v.fail(Signature, "%s, and the workload login has ended", v.Detail) // no fetch would help
	}
	if v.Reason != "" {
		return v
	}
	if v = v.checkClaims(t); v.Reason != "" {
		return v
	}
	switch end {
	case "":
		return v.checkTimes(t, state.Now)
	case bus.TokenRestored:
		return v.fail(Restored, "the workload login has ended with a restore")
	}
	return v.fail(Ended, "the workload login has ended: %s", end)
}

func (v Verdict) fail(reason, format string, args ...any) Verdict {
	v.Reason = reason
	v.Detail = fmt.Sprintf(format, args...)
	return v
}

// checkSignature takes the key only from the issuer's record. A key or an address in the token's header counts for nothing.
func (v Verdict) checkSignature(t token, issuer bus.Issuer) Verdict {
	header := t.signed.Signatures[0].Header
	i := slices.IndexFunc(issuer.Keys, func(k bus.IssuerKey) bool { return k.ID == header.KeyID })
	switch {
	case i >= 0:
		return v.checkSignedBy(t, issuer, issuer.Keys[i])
	case header.KeyID != "":
		return v.fail(UnknownKey, "issuer %s has no key %.200q", issuer.Name, header.KeyID)
	case len(issuer.Keys) != 1: // trying each would let anybody make a node verify many signatures
		return v.fail(UnknownKey, "the token names no key, and issuer %s has %d", issuer.Name, len(issuer.Keys))
	}
	if v = v.checkSignedBy(t, issuer, issuer.Keys[0]); v.Reason != "" {
		v.Reason = UnknownKey // the issuer may have replaced its only key
	}
	return v
}

func (v Verdict) checkSignedBy(t token, issuer bus.Issuer, key bus.IssuerKey) Verdict {
	header := t.signed.Signatures[0].Header
	if key.Algorithm != "" && key.Algorithm != header.Algorithm {
		return v.fail(Signature, "the token is signed with %s, and key %q is for %s", header.Algorithm, key.ID, key.Algorithm)
	}
	public, err := x509.ParsePKIXPublicKey(key.Public)
	if err == nil {
		_, err = t.signed.Verify(public)
	}
	if err != nil {
		return v.fail(Signature, "key %q of issuer %s has not signed this token", key.ID, issuer.Name)
	}
	return v
}

// checkClaims compares the token's claims with the rule of the workload login. The token's signature must have been verified.
func (v Verdict) checkClaims(t token) Verdict {
	owner, hasOwner := v.Workload.OwnerClaim()
	if v.IsOwn = hasOwner && t.claim(owner.Name) == owner.Value; v.IsOwn {
		v.Login = access.Login{Account: v.Workload.Account, Workload: access.WorkloadSession{
			ID: v.Workload.ID, IssuedAt: t.issuedAt.Unix(), Seconds: v.Workload.MaxSessionSeconds, Instance: t.instance(),
		}}
	}
	var differences []string
	for _, want := range v.Workload.RequiredClaims() {
		if got := findClaim(t.claims, want.Name); !slices.Contains(matchableValues(want.Name, got), want.Value) {
			differences = append(differences, describeDifference(want, got))
		}
	}
	if len(differences) > 0 || !v.IsOwn {
		return v.fail(Claim, "%s", strings.Join(differences, "; "))
	}
	return v
}

func describeDifference(want bus.Claim, got any) string {
	_, isList := got.([]any)
	switch {
	case isList && want.Name == contextsClaim:
		return fmt.Sprintf("the list %s lacks %q", want.Name, want.Value)
	case isList:
		return fmt.Sprintf("the claim %s is a list, which no rule matches", want.Name)
	case scalarText(got) == "":
		return fmt.Sprintf("the token has no claim %s, which must be %q", want.Name, want.Value)
	}
	return fmt.Sprintf("the claim %s is %.300q, and must be %q", want.Name, scalarText(got), want.Value)
}

func (v Verdict) checkTimes(t token, now time.Time) Verdict {
	latest := now.Add(bus.IssuerClockTolerance)
	switch lifetime := t.expiresAt.Sub(t.issuedAt); {
	case lifetime > bus.MaxWorkloadTokenLifetime:
		return v.fail(Lifetime, "the token lasts %s, and may last at most 24h", bus.BriefDuration(lifetime))
	case !now.Before(t.expiresAt):
		return v.fail(Expired, "the token expired at %s", formatTime(t.expiresAt))
	case t.issuedAt.After(latest) || t.notBefore.After(latest):
		return v.fail(Early, "the token is from the future: the clock of this node says %s", formatTime(now))
	}
	return v
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
