package callout

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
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

// Request identifies a user who has authenticated, by a signature in verifyClient or by a login token in
// verifyLoginToken.
type Request struct {
	User    bus.UserKey
	account bus.AppAccount // the account that the client has specified, or that of its token
	tokenID string         // empty if the client has authenticated with its key

	workload     access.WorkloadSession // zero unless the client has sent a platform's token
	workloadName string
}

// credential returns the credential that the client presents, without verifying it. If the client must be denied before
// any verification, reason is the label for that.
func (r *authRequest) credential() (_ access.Credential, reason string) {
	// Accept only ordinary NATS clients and leaf nodes, but not, for example, WebSocket or MQTT clients.
	if isClient := r.clientKind == "Client" && r.clientType == "nats"; !isClient && !r.isLeaf() {
		return access.Credential{}, "kind"
	}

	claimed, reason := access.ReadCredential(access.ConnectFields{
		NKey: r.nkey, Signature: r.sig, User: r.user, Password: r.password, Token: r.token,
	})

	// Clients can't log in with their own JWT, so reject one that comes with a credential.
	hasCredential := reason != "anonymous"
	if hasCredential && r.jwt != "" {
		return access.Credential{}, "jwt"
	}
	if !hasCredential {
		// Tell a mangled login token from no credential at all.
		if _, isToken := r.findTokenFragment(); isToken {
			reason = reasonMalformedToken
		}
	}

	// A leaf node must use a login token, not a key. That also keeps the keys that make backups from connecting a leaf
	// node.
	if reason == "" && r.isLeaf() && claimed.Token == "" {
		return access.Credential{}, reasonNotALeaf
	}
	return claimed, reason
}

// verifyClient checks that the client signed the connection's nonce with the nkey that it presented. The server cannot
// be relied on for this, because it knows only the keys in its own configuration. reason is empty if the signature is
// valid; otherwise it says why the client is denied.
func (r *authRequest) verifyClient(claimed access.Credential) (identity Request, reason string) {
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

// verifyLoginToken checks that the client's login token exists, has the right secret, and suits the requested account
// and kind of connection. reason is empty if so; otherwise it says why the client is denied.
//
// It doesn't check for expiry or revocation. decideLogin does that later, when it can't race with a change to the user.
func (r *authRequest) verifyLoginToken(claimed access.Credential, state access.State) (identity Request, reason string) {
	id, _ := bus.LoginTokenID(claimed.Token)
	owner, _ := state.TokenHolder(id)
	token, isKnown := owner.LoginToken(id)
	if !isKnown || !token.Matches(claimed.Token) {
		return Request{}, "token"
	}

	// The client has proved that it has the token. Record that now, so that the denials below are attributed to its
	// owner.
	r.nkey = owner.Key.NKey()
	r.isVerified = true
	if claimed.Account != "" && claimed.Account != token.Account { // the client asks for another account than the token's
		return Request{}, "ambiguous"
	}
	if reason := checkTokenKind(r.isLeaf(), token); reason != "" {
		return Request{}, reason
	}
	return Request{User: owner.Key, account: token.Account, tokenID: id}, ""
}

// isUnknownToken reports whether no record has the ID of a login token.
func isUnknownToken(token string, state access.State) bool {
	id, _ := bus.LoginTokenID(token)
	_, isKnown := state.TokenHolder(id)
	return !isKnown
}

// identify authenticates the client by its key, login token or workload token, and returns who it is. If that fails, ok
// is false, and rejection is the outcome of the request.
func (s *Service) identify(authReq *authRequest) (identity Request, rejection outcome, ok bool) {
	claimed, reason := authReq.credential()
	switch {
	case reason != "": // denied without verification
	case claimed.WorkloadToken != "":
		return s.identifyWorkload(authReq, claimed)
	case claimed.Token == "":
		identity, reason = authReq.verifyClient(claimed)
	default:
		// A wrong login token is denied straight from the cached records, without a round trip to the cluster and
		// without counting against any user's rate limit. So a flood of wrong tokens can't delay a valid login.
		//
		// That requires a lease (a quorum's confirmation that the cache is current). Creating a token waits until every
		// service with a lease knows it, so only such a service can be sure that a token doesn't exist.
		if _, hasLease := s.view.Lease(); !hasLease {
			return identity, closeOutcome("no_lease", nil), false // close the connection, so that the client tries again
		}
		state := s.view.State()
		identity, reason = authReq.verifyLoginToken(claimed, state)
		if reason != "" && isUnknownToken(claimed.Token, state) {
			// rejectOrCloseUnknown normally keeps this denial. But if the cluster has no users or is being restored,
			// the token may yet appear, so it makes the client retry.
			return identity, s.rejectOrCloseUnknown(authReq, denyOutcome(reason)), false
		}
	}

	if reason != "" {
		return identity, denyOutcome(reason), false
	}
	return identity, outcome{}, true
}

// decideLogin returns whether an authenticated client may connect, given the result of looking up its user's access. If
// so, it also returns the part of that access which the client's credential gives; otherwise it returns the access
// unchanged. It is a pure function.
func decideLogin(identity Request, userAccess *access.Access, lookupErr error, now time.Time) (*access.Access, outcome) {
	// First check the user, whatever the credential. A suspended user passes, because they are admitted to a separate
	// account (WAIT).
	userOutcome := decide(userAccess, lookupErr, now)
	if !userOutcome.allow && !userOutcome.suspended {
		return userAccess, userOutcome
	}

	// Then narrow the user's access to what this credential gives. scoped is nil if it gives none.
	isWorkload := identity.workload.ID != ""
	hasLoginToken := identity.tokenID != ""
	var scoped *access.Access
	var reason string
	switch {
	case isWorkload:
		scoped, reason = userAccess.ForLogin(access.Login{Account: identity.account, Workload: identity.workload}, now)
	case hasLoginToken:
		scoped, reason = userAccess.ForLogin(access.Login{Account: identity.account, Token: identity.tokenID}, now)
	default: // the user's own key
		scoped, reason = userAccess.ForKey(identity.account, now)
	}

	if scoped == nil && isWorkload {
		return userAccess, workloadOutcome(reason)
	}
	if scoped == nil {
		return userAccess, outcome{reason: reason, permanent: hasLoginToken} // a login token's denial is treated as final
	}
	return scoped, userOutcome
}

// describeLogin describes the account and the login token or workload of a client, as a suffix for an audit log entry.
// It is empty for a login to the rooms with a key.
func (r Request) describeLogin() (suffix string) {
	if r.account != "" {
		suffix += ", account " + string(r.account)
	}
	if r.tokenID != "" {
		suffix += ", token " + r.tokenID
	}
	if r.workloadName != "" {
		suffix += ", " + r.describeWorkload()
	}
	return suffix
}
