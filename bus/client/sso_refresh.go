package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"os"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/idp"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/internal/safefile"
	"unibus.internal/bus/wire/userfile"
)

// This file refreshes the access of a single sign-on user in the background: the OIDC provider
// exchanges the profile's refresh token for a new ID token, and the nodes extend the user's access for
// that token.

// SignInFile is the name of the file, in a profile's directory, that stores the single sign-on refresh token.
const SignInFile = "sign-in.json"

// SSOSession is the saved state of a user's single sign-on: the provider, the refresh token and when access expires. It
// is stored in SignInFile, which several processes share under a lock.
type SSOSession struct {
	V    int         `json:"v"`
	User bus.UserKey `json:"user"`
	Provider
	Refresh string    `json:"refresh_token"`  // empty: a person must sign in again
	Next    time.Time `json:"next"`           // when to refresh access
	Ends    time.Time `json:"ends"`           // when access expires unless it is refreshed
	Done    time.Time `json:"done"`           // time of the last successful refresh
	Tried   time.Time `json:"tried,omitzero"` // time of the last failed refresh since then; Why is its error
	Why     string    `json:"why,omitempty"`
}

// maxRefreshDelay and minRefreshDelay bound the delay before a failed single sign-on refresh is retried.
// refreshPollInterval is how often the clock is checked for a due refresh, because the host may have been asleep.
// maxRefreshWait is how long a call waits for a refresh while access is still valid.
const (
	maxRefreshDelay     = 10 * time.Minute
	minRefreshDelay     = time.Second
	refreshPollInterval = 10 * time.Second
	maxRefreshWait      = 5 * time.Second
)

// MarkRefreshed records a successful refresh at now, which extended the user's access to until. It schedules the next
// refresh after a third of that period, so that access survives a provider outage of more than half the period.
func (s *SSOSession) MarkRefreshed(now, until time.Time) {
	s.Done = now
	s.Ends = until
	s.Tried = time.Time{}
	s.Why = ""
	s.Next = now.Add(max(minRefreshDelay, until.Sub(now)/3))
}

// nextAttempt returns when the next token refresh is due. After a failed refresh, that is the end of the retry delay.
func (s *SSOSession) nextAttempt() time.Time {
	if s.Tried.IsZero() {
		return s.Next
	}

	// The delay is a tenth of the time until (or since) access expires, within limits.
	return s.Tried.Add(min(maxRefreshDelay, max(minRefreshDelay, s.Ends.Sub(s.Tried).Abs()/10)))
}

// Save writes the session to file, which only its owner can read.
func (s *SSOSession) Save(file string) error {
	if err := safefile.ReplaceJSON(file, s); err != nil {
		return bus.E(bus.Invalid, "%s cannot be written: %w", file, err)
	}
	return nil
}

// ReadSignIn reads an SSOSession from file. The error wraps os.ErrNotExist if nobody has signed in with this profile.
func ReadSignIn(file string) (s SSOSession, err error) {
	data, err := userfile.ReadText(file)
	if err != nil {
		return s, err
	}
	err = json.Unmarshal(data, &s)
	return s, err
}

// ExpiresSoon reports whether the user should sign in again. That is the case if less than a quarter of the access
// period remains and automatic refresh is unavailable or failing.
func (s SSOSession) ExpiresSoon(now time.Time) bool {
	left := s.Ends.Sub(now)
	cannotRefresh := s.Refresh == "" || s.Why != ""
	return left > 0 && left < s.Ends.Sub(s.Done)/4 && cannotRefresh
}

// ssoRefresher refreshes the single sign-on access of one identity. A nil ssoRefresher does nothing.
type ssoRefresher struct {
	file    string
	cluster *apiconn.Cluster

	exchangeMu sync.Mutex // held from the use of a refresh token until its replacement is saved

	mu        sync.Mutex
	nextCheck time.Time   // when the file must be read again
	running   *refreshRun // nil between refreshes
}

// refreshRun is one refresh in the background. It outlives the call that has started it if the provider is slow.
type refreshRun struct {
	cancel    context.CancelFunc // has no effect once the refresh token is in use
	done      chan struct{}
	refreshed bool // valid when done is closed
	canceled  bool // likewise
}

// newSSORefresher returns a refresher for the single sign-on session stored in file. It returns nil if file is empty or
// does not exist.
func newSSORefresher(file string, nodes *apiconn.Cluster) *ssoRefresher {
	if file == "" {
		return nil
	}
	if _, err := os.Stat(file); err != nil {
		return nil
	}
	return &ssoRefresher{file: file, cluster: nodes}
}

// start begins to refresh the user's single sign-on access in the background, unless one is running. It returns the
// running refresh, and whether this call started it. If the refresh is needed because a request was rejected,
// rejectedAt is when that request began. It is zero for a routine refresh.
func (r *ssoRefresher) start(ctx context.Context, rejectedAt time.Time) (run *refreshRun, started bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running != nil {
		return r.running, false
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	run = &refreshRun{cancel: cancel, done: make(chan struct{})}
	r.running = run

	go func() {
		defer cancel()
		run.refreshed, _ = r.refresh(ctx, rejectedAt) // a failed exchange is logged and saved in the session file
		run.canceled = !run.refreshed && ctx.Err() != nil
		r.mu.Lock()
		defer r.mu.Unlock()
		r.running = nil
		close(run.done)
	}()
	return run, true
}

// refreshIfDue refreshes the user's single sign-on access if a refresh is due. It ignores errors, because access stays
// valid until it expires. It doesn't wait for a refresh that another goroutine has started. r may be nil.
func (r *ssoRefresher) refreshIfDue(ctx context.Context) {
	if r == nil {
		return
	}

	r.mu.Lock()
	due := !r.cluster.Now().Before(r.nextCheck)
	r.mu.Unlock()
	if !due {
		return
	}

	run, started := r.start(ctx, time.Time{} /* routine refresh */)
	if !started {
		return
	}
	select {
	case <-run.done:
		return
	case <-time.After(maxRefreshWait):
	}

	// The provider is slow. Keep waiting only if access has already expired.
	if session, err := ReadSignIn(r.file); err == nil && !r.cluster.Now().Before(session.Ends) {
		select {
		case <-run.done:
		case <-ctx.Done():
		}
	}
}

// refreshAfterRejection refreshes single sign-on access after a request that started at began was rejected. It reports
// whether access was refreshed, by this process or another. r may be nil.
func (r *ssoRefresher) refreshAfterRejection(ctx context.Context, began time.Time) bool {
	for r != nil {
		run, started := r.start(ctx, began)
		select {
		case <-run.done:
		case <-ctx.Done():
			return false
		}

		// If the refresh was another goroutine's or was canceled, try again with our own.
		if started && !run.canceled {
			return run.refreshed
		}
	}
	return false
}

// finish prepares for the process to exit. It cancels a refresh that has not used the refresh token yet. If the token
// is in use, it waits until the replacement is saved, because a process that exits in between loses its session. r may
// be nil.
func (r *ssoRefresher) finish() {
	if r == nil {
		return
	}

	r.mu.Lock()
	if r.running != nil {
		r.running.cancel()
	}
	r.mu.Unlock()

	// Taking the lock waits for a running token exchange.
	r.exchangeMu.Lock()
	defer r.exchangeMu.Unlock()
}

// refreshLoop refreshes the user's single sign-on access whenever that is due, until ctx is canceled. r may be nil.
func (r *ssoRefresher) refreshLoop(ctx context.Context) {
	for r != nil && ctx.Err() == nil {
		r.refreshIfDue(ctx)

		r.mu.Lock()
		wait := r.nextCheck.Sub(r.cluster.Now())
		r.mu.Unlock()

		// Sleep until the next check is due, but not so briefly that the loop spins, and for at most the poll interval.
		pace.Sleep(ctx, min(refreshPollInterval, max(minRefreshDelay/4, wait)))
	}
	r.finish() // waits for a token exchange that is in progress
}

// refresh renews the user's single sign-on access with their refresh token, and reports whether access was renewed.
// Several processes can share the session file that holds the token, so one may find that another has done the work.
// There are two kinds of call:
//
//   - A routine call, with a zero rejectedAt, refreshes only if a refresh is due.
//   - An urgent call follows a rejected request that began at rejectedAt, and refreshes at once.
//
// The file records two times: Done, of the last successful refresh, and Tried, of the last failed one.
func (r *ssoRefresher) refresh(ctx context.Context, rejectedAt time.Time) (renewed bool, err error) {
	// Without the lock, two processes could use the same refresh token, which would end both their sessions.
	unlock, err := safefile.Lock(r.file + ".lock")
	if err != nil {
		return false, err
	}
	defer unlock()

	session, err := ReadSignIn(r.file)
	now := r.cluster.Now()

	// On every return, schedule the next routine call from the session as it is by then. If there is no usable session,
	// which includes a file that couldn't be read, poll until somebody signs in again.
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.nextCheck = session.nextAttempt()
		if !r.canUse(session) {
			r.nextCheck = now.Add(refreshPollInterval)
		}
	}()

	isUrgent := !rejectedAt.IsZero()
	switch {
	case err != nil || !r.canUse(session):
		return false, err
	case isUrgent && session.Done.After(rejectedAt): // another process has refreshed since
		return true, nil
	case isUrgent && now.Sub(session.Tried) < minRefreshDelay: // an attempt has only just failed
		return false, nil
	case !isUrgent && now.Before(session.nextAttempt()): // not due yet
		return false, nil
	}

	r.exchangeMu.Lock()
	defer r.exchangeMu.Unlock()
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	// Don't let the exchange be canceled. The provider may accept a refresh token only once, so its response must not
	// be lost.
	err = r.exchangeToken(context.WithoutCancel(ctx), &session)
	if err != nil {
		session.Tried = r.cluster.Now()
		session.Why = err.Error()
		r.cluster.Log.Warn("cannot refresh single sign-on access", "ends", session.Ends, "err", err)
	}
	return err == nil, errors.Join(err, session.Save(r.file))
}

// canUse reports whether session has a refresh token, and belongs to this client's user.
func (r *ssoRefresher) canUse(session SSOSession) bool {
	return session.Refresh != "" && session.User == r.cluster.Identity.Key()
}

// exchangeToken trades the refresh token for a new ID token, and sends that to a node to extend the user's access. On
// success, it records the new expiry in session.
func (r *ssoRefresher) exchangeToken(ctx context.Context, session *SSOSession) error {
	api := &Client{cluster: r.cluster} // has no refresher, which avoids recursion
	tokens, err := r.useRefreshToken(ctx, session)
	if bus.CodeOf(err) == bus.Unauthenticated {
		// The provider has rejected the refresh token. Dex (an identity provider) keeps only one refresh token per
		// person, so another host with the same key may now hold it. If that host has extended the user's access beyond
		// the saved expiry (session.Ends), count that as a success.
		if me, meErr := api.Me(ctx); meErr == nil && me.ExpiresAt != nil && me.ExpiresAt.After(session.Ends) {
			session.MarkRefreshed(r.cluster.Now(), *me.ExpiresAt)
			return nil
		}
	}
	if err != nil {
		return err
	}

	// Send the access token only if the nodes need it for the provider's userinfo endpoint, and still use the same
	// provider. An admin may have changed the settings since the sign-in.
	config, err := api.SSOOffer(ctx)
	if err != nil {
		return err
	}
	signIn := bus.SignIn{IDToken: tokens.ID}
	if config.Userinfo && config.Issuer == session.Issuer && config.ClientID == session.ClientID {
		signIn.AccessToken = tokens.Access
	}
	if _, err := api.SignIn(ctx, signIn); err != nil {
		return err
	}

	// Find out when access expires now.
	me, err := api.Me(ctx)
	if err == nil && me.ExpiresAt != nil {
		session.MarkRefreshed(r.cluster.Now(), *me.ExpiresAt)
	}
	return err
}

// useRefreshToken requests new tokens from the provider. A provider may accept each refresh token only once, so the new
// one is saved before anything else can fail, even if the response is otherwise useless.
func (r *ssoRefresher) useRefreshToken(ctx context.Context, session *SSOSession) (idp.Tokens, error) {
	tokens, err := idp.Provider(session.Provider).Exchange(ctx, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {session.Refresh}},
		r.cluster.Routes.Proxy)

	// Drop the old token only if the provider says that it is invalid. Any other error may be temporary.
	if idp.ErrorCode(err) == "invalid_grant" {
		session.Refresh = ""
	}

	// Save a new refresh token, together with whether the provider took the client's credentials as HTTP basic auth.
	if tokens.Refresh != "" && (tokens.Refresh != session.Refresh || tokens.BasicAuth != session.BasicAuth) {
		session.Refresh = tokens.Refresh
		session.BasicAuth = tokens.BasicAuth
		if err := session.Save(r.file); err != nil {
			return tokens, err
		}
	}
	return tokens, err
}
