package callout

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file finds out who a client is, and where its credential leads. A client logs in with one of these:
//
//	nkey                                  to the user's default account, or else to the rooms
//	nkey, and APP_<name> as token         to that application account; the user or password field serves too
//	creds file, and the key in the URL    like an nkey: tls://KEY@host, or tls://KEY:APP_<name>@host
//	login token, as token or password     to the account or the rooms of that token
//	a platform's token, likewise          to the account of the workload login that its audience selects: see workload.go
//
// A leaf node logs in only with a login token that was made for one: see leaves.go.

// Request identifies a user who has proven themselves, by a signature in verifyClient or by a login token in verifyLoginToken.
type Request struct {
	User    bus.UserKey
	account bus.AppAccount // the account that the client has named, or that of its token
	tokenID string         // empty if the client has proven its key

	workload     access.WorkloadSession // zero unless the client has sent a platform's token
	workloadName string
}

// credential returns what the client claims. reason is set if the client must be denied before any verification.
func (r *authRequest) credential() (_ access.Credential, reason string) {
	if isClient := r.clientKind == "Client" && r.clientType == "nats"; !isClient && !r.isLeaf() {
		return access.Credential{}, "kind"
	}
	claimed, reason := access.ReadCredential(access.ConnectFields{
		NKey: r.nkey, Signature: r.sig, User: r.user, Password: r.password, Token: r.token,
	})
	if reason != "anonymous" && r.jwt != "" {
		return access.Credential{}, "jwt"
	}
	if reason == "anonymous" {
		if _, isToken := r.findTokenRemains(); isToken {
			reason = reasonMalformedToken
		}
	}
	if reason == "" && r.isLeaf() && claimed.Token == "" { // this also keeps out the keys of backups
		return access.Credential{}, reasonNotALeaf
	}
	return claimed, reason
}

// verifyClient checks that the client signed the connection's nonce with the nkey that it presented. The server cannot
// be relied on for this, because it knows only the keys in its own configuration. reason is empty if the signature is
// valid; otherwise it says why the client is denied.
func (r *authRequest) verifyClient(claimed access.Credential) (req Request, reason string) {
	key, err := bus.ParseUserKey(claimed.NKey)
	if err != nil {
		return Request{}, "key"
	}
	if !bus.IsServerNonce([]byte(r.nonce)) {
		return Request{}, "nonce"
	}
	if !verifyNonceSignature(key, r.nonce, r.sig) {
		return Request{}, "signature"
	}
	r.nkey = claimed.NKey
	r.isVerified = true
	return Request{User: key, account: claimed.Account}, ""
}

// verifyLoginToken checks that the client has a login token that the records know. Whether the token still works is decided
// later, under a hold on its user. reason is empty if the secret is right.
func (r *authRequest) verifyLoginToken(claimed access.Credential, state access.State) (req Request, reason string) {
	id, _ := bus.LoginTokenID(claimed.Token)
	u, _ := state.TokenHolder(id)
	token, isKnown := u.LoginToken(id)
	if !isKnown || !token.Matches(claimed.Token) {
		return Request{}, "token"
	}
	r.nkey = u.Key.NKey()
	r.isVerified = true
	if claimed.Account != "" && claimed.Account != token.Account {
		return Request{}, "ambiguous"
	}
	if reason := refuseConnectionKind(r.isLeaf(), token); reason != "" {
		return Request{}, reason
	}
	return Request{User: u.Key, account: token.Account, tokenID: id}, ""
}

// isUnknownToken reports whether no record has the ID of a login token.
func isUnknownToken(token string, state access.State) bool {
	id, _ := bus.LoginTokenID(token)
	_, isKnown := state.TokenHolder(id)
	return !isKnown
}

// identify returns who the client is. If it has not proven that, ok is false, and refusal is the outcome of the request.
//
// A wrong token is denied from memory, before the rate limit of any user and without a barrier, so that a flood of wrong tokens
// cannot delay a valid login. This is safe only with a lease, because the creation of a token waits until every service with a
// lease knows the token.
func (s *Service) identify(c *authRequest) (req Request, refusal outcome, ok bool) {
	claimed, reason := c.credential()
	switch {
	case reason != "":
	case claimed.WorkloadToken != "":
		return s.identifyWorkload(c, claimed)
	case claimed.Token == "":
		req, reason = c.verifyClient(claimed)
	default:
		if _, held := s.view.Lease(); !held {
			return req, closeOutcome("no_lease", nil), false
		}
		state := s.view.State()
		req, reason = c.verifyLoginToken(claimed, state)
		if reason != "" && isUnknownToken(claimed.Token, state) {
			return req, s.refuseOrCloseUnknown(c, denyOutcome(reason)), false
		}
	}
	return req, denyOutcome(reason), reason == ""
}

// decideLogin is like decide, and also returns the part of a that the request's credential gives. It is a pure function.
func decideLogin(req Request, a *access.Access, err error, now time.Time) (*access.Access, outcome) {
	out := decide(a, err, now)
	if !out.allow && !out.suspended {
		return a, out
	}
	var part *access.Access
	var reason string
	switch {
	case req.workload.ID != "":
		if part, reason = a.ForLogin(access.Login{Account: req.account, Workload: req.workload}, now); part == nil {
			return a, workloadOutcome(reason)
		}
	case req.tokenID == "":
		part, reason = a.ForKey(req.account, now)
	default:
		part, reason = a.ForLogin(access.Login{Account: req.account, Token: req.tokenID}, now)
	}
	if part == nil {
		return a, outcome{reason: reason, permanent: req.tokenID != ""}
	}
	return part, out
}

// describeLogin names the account and the login token or workload of a client for the audit log. It is empty for a
// login to the rooms with a key.
func (r Request) describeLogin() (words string) {
	if r.account != "" {
		words += ", account " + string(r.account)
	}
	if r.tokenID != "" {
		words += ", token " + r.tokenID
	}
	if r.workloadName != "" {
		words += ", " + r.describeWorkload()
	}
	return words
}
