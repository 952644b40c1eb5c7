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
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// The reasons for rejecting a token. They are used as metric labels, and appear in the audit log.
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

// IsTemporary reports whether a rejection may clear without any change to the application: once the issuer's keys are
// fetched, the token is renewed, or an access file is applied after a restore. Such a login is closed rather than
// rejected, because most clients stop reconnecting after two rejections.
func IsTemporary(reason string) bool {
	return reason == UnknownKey || reason == Early || reason == Outdated || reason == Restored
}

// KeyRequestPrefix, followed by an issuer's name, is the subject in account CTRL on which an auth service reports that
// it has seen an unknown signing key. It has the form unibus.ask.*.*, which accounts.conf allows.
const KeyRequestPrefix = "unibus.ask.issuer-keys."

// Verdict is the decision about a token.
type Verdict struct {
	Reason string // why the token was rejected; empty if it is valid for Login
	Detail string // for an admin; it may quote claims

	// Machine and Workload are the user and workload login that the token's audience selects. Unless IsFromOwner is
	// set, anyone could have chosen that audience.
	Machine  record.User
	Workload bus.WorkloadLogin

	// IsFromOwner is set if the issuer signed the token for the repository, project or subject that the login's rule
	// specifies. A signature alone isn't enough: on a public platform, anyone can get a signed token with any audience.
	IsFromOwner bool
	Login       access.Login // set only if IsFromOwner is set
}

// Decide checks the JWT with which a workload, such as a Kubernetes pod or a CI job, tries to log in. The token must
// match a workload login in state: a rule that lets certain tokens of a trusted issuer act as a machine user. Decide
// has no side effects, and takes the time from state.Now.
//
// If the verdict's Reason is empty, the token is valid. The caller must still check the user's access, as for any
// login.
func Decide(state access.State, jwt string) (v Verdict) {
	t, err := parseToken(jwt)
	if err != nil {
		return v.fail(Malformed, "%v", err)
	}

	// The audience selects the workload login. A token with several audiences is also shown to other services, which
	// could replay it here.
	if len(t.audiences) != 1 {
		return v.fail(NoLogin, "the token has %d audiences, and must have one", len(t.audiences))
	}
	var found bool
	v.Machine, v.Workload, found = state.WorkloadByAudience(t.audiences[0])
	if !found {
		return unknownAudience(t.audiences[0])
	}

	// The token must come from that login's issuer.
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

	// Find out whether the login has been disabled ("" if not). That becomes the verdict's Reason only at the end, once
	// the token has proved genuine. Disabling is permanent, with one exception: after a restore from a backup
	// (TokenRestored), the operator can enable the login again.
	disabledReason := v.Machine.WorkloadEnd(v.Workload, state.Now)

	// Check the signature.
	key, err := findSigningKey(t, issuer)
	if err != nil && disabledReason != "" && disabledReason != bus.TokenRestored {
		// UnknownKey would make the node fetch the issuer's keys again, in case there is a new one. That is pointless
		// for a login that is disabled for good, so report a plain bad signature instead.
		return v.fail(Signature, "%v, and the workload login has ended", err)
	}
	if err != nil { // a forged token looks the same as one whose key is new, or has replaced a key with the same ID
		return v.fail(UnknownKey, "%v", err)
	}

	v = v.checkClaims(t, state.SignerOf(issuer.Name, key))
	if v.Reason != "" {
		return v
	}

	// The token is genuine and matches. Accept it if the login is enabled and the token hasn't expired.
	switch disabledReason {
	case "":
		return v.checkTimes(t, state.Now)
	case bus.TokenRestored:
		return v.fail(Restored, "the workload login has ended with a restore")
	}
	return v.fail(Ended, "the workload login has ended: %s", disabledReason)
}

func (v Verdict) fail(reason, format string, args ...any) Verdict {
	v.Reason = reason
	v.Detail = fmt.Sprintf(format, args...)
	return v
}

func unknownAudience(audience string) Verdict {
	return Verdict{}.fail(NoLogin, "no workload login has the audience %.200q", audience)
}

// findSigningKey returns the issuer's key that has signed the token, or an error that says why there is none. It uses
// only the keys in the issuer's record, and ignores any key or URL in the token's header.
func findSigningKey(t token, issuer bus.Issuer) (bus.IssuerKey, error) {
	header := t.signed.Signatures[0].Header
	var key bus.IssuerKey
	switch i := slices.IndexFunc(issuer.Keys, func(k bus.IssuerKey) bool { return k.ID == header.KeyID }); {
	case i >= 0:
		key = issuer.Keys[i]
	case header.KeyID != "":
		return key, fmt.Errorf("issuer %s has no key %.200q", issuer.Name, header.KeyID)
	case len(issuer.Keys) != 1: // trying every key would let anyone make a node verify many signatures
		return key, fmt.Errorf("the token names no key, and issuer %s has %d", issuer.Name, len(issuer.Keys))
	default: // the token names no key, so try the issuer's only key
		key = issuer.Keys[0]
	}

	if key.Algorithm != "" && key.Algorithm != header.Algorithm {
		return key, fmt.Errorf("the token is signed with %s, and key %q is for %s", header.Algorithm, key.ID, key.Algorithm)
	}

	if !t.isSignedBy(key) {
		return key, fmt.Errorf("key %q of issuer %s has not signed this token", key.ID, issuer.Name)
	}
	return key, nil
}

// isSignedBy reports whether the token's signature is valid for key. It is false if key can't be parsed.
func (t token) isSignedBy(key bus.IssuerKey) bool {
	publicKey, err := x509.ParsePKIXPublicKey(key.Public)
	if err != nil {
		return false
	}
	_, err = t.signed.Verify(publicKey)
	return err == nil
}

// checkClaims compares the token's claims with those that the workload login requires, and returns v with a rejection
// reason if they differ. signer is the key with which the token's signature has been verified.
func (v Verdict) checkClaims(t token, signer access.Signer) Verdict {
	// The owner claim, such as the repository, is one that a stranger on the same platform can't get. If it matches,
	// the token really comes from the workload's owner, so fill in v.Login even if the token is then rejected for its
	// other claims.
	owner, hasOwner := v.Workload.OwnerClaim()
	v.IsFromOwner = hasOwner && t.claim(owner.Name) == owner.Value
	if v.IsFromOwner {
		v.Login = access.Login{Account: v.Workload.Account, Workload: access.WorkloadSession{
			ID: v.Workload.ID, IssuedAt: t.issuedAt.Unix(), Seconds: v.Workload.MaxSessionSeconds, Instance: t.instance(), Signer: signer,
		}}
	}

	var differences []string
	for _, want := range v.Workload.RequiredClaims() {
		if got := findClaim(t.claims, want.Name); !slices.Contains(matchableValues(want.Name, got), want.Value) {
			differences = append(differences, describeDifference(want, got))
		}
	}
	if len(differences) > 0 || !v.IsFromOwner {
		return v.fail(Claim, "%s", strings.Join(differences, "; "))
	}
	return v
}

// describeDifference explains to an admin why got, the value of a token's claim, doesn't match the required claim.
func describeDifference(want bus.Claim, got any) string {
	_, isList := got.([]any)
	switch {
	case isList && want.Name == contextsClaim: // the only list that a rule can match: a CircleCI job's contexts
		return fmt.Sprintf("the list %s lacks %q", want.Name, want.Value)
	case isList:
		return fmt.Sprintf("the claim %s is a list, which no rule matches", want.Name)
	case scalarText(got) == "":
		return fmt.Sprintf("the token has no claim %s, which must be %q", want.Name, want.Value)
	}
	return fmt.Sprintf("the claim %s is %.300q, and must be %q", want.Name, scalarText(got), want.Value)
}

// checkTimes returns v with a rejection reason if the token's lifetime is too long, or if it has expired or isn't valid
// yet.
func (v Verdict) checkTimes(t token, now time.Time) Verdict {
	latestValidStart := now.Add(record.IssuerClockTolerance)
	switch lifetime := t.expiresAt.Sub(t.issuedAt); {
	case lifetime > record.MaxWorkloadTokenLifetime:
		return v.fail(Lifetime, "the token lasts %s, and may last at most 24h", bus.BriefDuration(lifetime))
	case !now.Before(t.expiresAt):
		return v.fail(Expired, "the token expired at %s", formatTime(t.expiresAt))
	case t.issuedAt.After(latestValidStart) || t.notBefore.After(latestValidStart):
		return v.fail(Early, "the token is from the future: the clock of this node says %s", formatTime(now))
	}
	return v
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
