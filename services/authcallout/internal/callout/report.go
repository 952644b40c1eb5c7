package callout

import (
	"regexp"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
)

// This file tells the membership services why a login fails or a connection is closed, so that they can tell the operator.

// reasonMalformedToken is the reason for a client that has sent a text that resembles a login token, but does not have its form.
const reasonMalformedToken = "malformed_token"

// reasonUnusedResponse is the reason for a client that was admitted, but whose server has reported no connection.
const reasonUnusedResponse = "server_stalled"

// tokenFragmentPattern matches what is left of a login token after a typo, a cut or a pair of quotes. A submatch is its ID.
var tokenFragmentPattern = regexp.MustCompile(`(?i:ubt_)([0-9a-f]{16})?|([0-9a-f]{16})_[a-z2-7]{8}`)

// findTokenFragment reports whether the client has sent a login token, intact or mangled. id is empty if the token's ID
// is mangled.
func (r *authRequest) findTokenFragment() (id string, found bool) {
	const maxSearched = 256 // anybody can send long texts
	for _, text := range []string{r.token, r.password, r.user} {
		if match := tokenFragmentPattern.FindStringSubmatch(text[:min(len(text), maxSearched)]); match != nil {
			return match[1] + match[2], true // the token's ID, from whichever of the pattern's two groups matched
		}
	}
	return "", false
}

// reportRejection tells the membership services about a login that was denied, or closed without an answer, so that
// they can show it to the operator. It ignores other outcomes.
func (s *Service) reportRejection(authReq *authRequest, out outcome) {
	isUndecided := out.noResponse && !out.closeConn // no response is sent, and the connection isn't closed either
	if s.cfg.Reports == nil || authReq == nil || out.allow || isUndecided {
		return
	}

	login := authReq.findRejectedUser(s.view.State())
	login.Reason = out.reason
	s.cfg.Reports.NoteRefusal(connreport.Refusal{
		Login: login, At: s.cfg.Now(), Node: authReq.serverName, Address: authReq.host, Client: truncateName([]byte(bus.RedactSecrets(authReq.clientName))),
		Detail: authReq.identity.describeWorkload(),
	})
}

// reportUnusedResponse counts, reports and logs a login that was approved, but for which no connection has appeared.
// The audit log says that it was allowed, but the server has died, or has stalled for so long that it rejects the
// client.
func (s *Service) reportUnusedResponse(authReq *authRequest) {
	s.cfg.Metrics.unusedResponses.Inc()
	s.reportRejection(authReq, denyOutcome(reasonUnusedResponse))
	if s.closer.isLogDue(reasonUnusedResponse, s.cfg.Now()) {
		s.cfg.Log.Warn("a server has not used an admission in time, and may have refused a valid client",
			"server", authReq.serverName, "host", authReq.host)
	}
}

// findRejectedUser returns the user that a rejected client has claimed to be, for the operator's list of rejected
// logins. It returns the zero value if there is no such user. An unauthenticated client can send anything, so the
// result uses only identifiers that match a stored record: a key, a token's ID or a workload token's audience.
// Unverified means that the client hasn't proved its claim.
func (r *authRequest) findRejectedUser(state access.State) connreport.Login {
	if r.identity.workloadName != "" { // a workload token, whose audience has identified the machine user
		return connreport.Login{User: r.identity.User.NKey(), Account: r.identity.account, Unverified: !r.isVerified}
	}

	// A login token that wasn't accepted may still have a recognizable ID.
	if id, _ := r.findTokenFragment(); id != "" && r.identity.tokenID == "" {
		if owner, ok := state.TokenHolder(id); ok {
			token, _ := owner.LoginToken(id)
			isAuthenticatedAsOwner := r.isVerified && r.nkey == owner.Key.NKey()
			return connreport.Login{User: owner.Key.NKey(), Account: token.Account, Token: id, Unverified: !isAuthenticatedAsOwner}
		}
	}

	// Otherwise go by the nkey.
	key, err := bus.ParseUserKey(r.nkey)
	user, _, isUser := state.User(key)
	switch {
	case err != nil || !isUser:
		return connreport.Login{}
	case !r.isVerified:
		return connreport.Login{User: key.NKey(), Unverified: true}
	}

	login := connreport.Login{User: key.NKey(), Account: r.identity.account, Token: r.identity.tokenID}
	if login.Account == "" && login.Token == "" {
		login.Account = user.DefaultAccount
	}
	return login
}

// reportClosing tells the membership services why conn is about to be closed, so that they can show it to the operator.
// reason is the label under which the closing appears in logs and metrics.
func (e *Enforcer) reportClosing(conn *connection, reason string) {
	reports := e.cfg.Service.cfg.Reports
	if reports == nil {
		return
	}

	// These labels only say that access was lost, so find the specific cause.
	switch reason {
	case "narrowed", "connect", "sweep", "expired":
		reason = e.findLostAccess(conn)
	}
	reports.NoteClosing(connreport.Closing{Server: conn.id.server.id, CID: conn.id.cid, Reason: reason})
}

// findLostAccess returns the reason for which conn's login would be rejected now, or "narrowed" if it would only get
// fewer permissions.
func (e *Enforcer) findLostAccess(conn *connection) string {
	now := e.cfg.Now()
	current, err := e.view.Access(conn.owner.key)
	if out := decide(current, err, now); !out.allow {
		return out.reason
	}
	if scoped, reason := current.ForLogin(conn.Login, now); scoped == nil {
		return reason
	}
	return "narrowed"
}
