package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"os"
	"sync"
	"time"

	"unibus.internal/bus"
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
// refreshPollInterval is how often the clock is checked for a due refresh, because the machine may have been asleep.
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
	return s.Tried.Add(min(maxRefreshDelay, max(minRefreshDelay, s.Ends.Sub(s.Tried).Abs()/10)))
}

// Save writes the session to file, which only its owner can read.
func (s *SSOSession) Save(file string) error {
	data, err := json.MarshalIndent(s, "", "  ")
	if err == nil {
		err = replaceFile(file, append(data, '\n'))
	}
	if err != nil {
		return bus.E(bus.Invalid, "%s cannot be written: %w", file, err)
	}
	return nil
}

// ReadSignIn reads an SSOSession from file. The error wraps os.ErrNotExist if nobody has signed in with this profile.
func ReadSignIn(file string) (s SSOSession, err error) {
	data, err := bus.ReadFile(file, bus.MaxFileSize)
	if err == nil {
		err = json.Unmarshal(data, &s)
	}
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
	cluster *cluster

	exchangeMu sync.Mutex // held from the use of a refresh token until its successor is saved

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
func newSSORefresher(file string, nodes *cluster) *ssoRefresher {
	if file == "" {
		return nil
	}
	if _, err := os.Stat(file); err != nil {
		return nil
	}
	return &ssoRefresher{file: file, cluster: nodes}
}

// start begins a refresh, unless one is running. It returns the running one. rejectedAt is as for refresh.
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
		run.refreshed, _ = r.refresh(ctx, rejectedAt)
		run.canceled = !run.refreshed && ctx.Err() != nil
		r.mu.Lock()
		defer r.mu.Unlock()
		r.running = nil
		close(run.done)
	}()
	return run, true
}

// refreshIfDue refreshes the user's access if a refresh is due. It ignores errors, because access stays valid until it
// expires. Until then it waits for a slow provider only for maxRefreshWait, and not for a refresh of another goroutine.
func (r *ssoRefresher) refreshIfDue(ctx context.Context) {
	if r == nil {
		return
	}
	r.mu.Lock()
	due := !r.cluster.now().Before(r.nextCheck)
	r.mu.Unlock()
	if !due {
		return
	}
	run, started := r.start(ctx, time.Time{})
	if !started {
		return
	}
	select {
	case <-run.done:
		return
	case <-time.After(maxRefreshWait):
	}
	if s, err := ReadSignIn(r.file); err == nil && !r.cluster.now().Before(s.Ends) {
		select {
		case <-run.done:
		case <-ctx.Done():
		}
	}
}

// refreshAfterRejection refreshes access after a request that started at began was rejected. It
// reports whether access was refreshed, by this process or another.
func (r *ssoRefresher) refreshAfterRejection(ctx context.Context, began time.Time) bool {
	for r != nil {
		run, started := r.start(ctx, began)
		select {
		case <-run.done:
		case <-ctx.Done():
			return false
		}
		if started && !run.canceled {
			return run.refreshed
		}
	}
	return false
}

// finish waits until a refresh token that is in use has been replaced, and cancels a refresh that has not used one yet. A
// process that exits in between loses its session.
func (r *ssoRefresher) finish() {
	if r == nil {
		return
	}
	r.mu.Lock()
	if r.running != nil {
		r.running.cancel()
	}
	r.mu.Unlock()
	r.exchangeMu.Lock()
	defer r.exchangeMu.Unlock()
}

// refreshLoop refreshes access until ctx ends.
func (r *ssoRefresher) refreshLoop(ctx context.Context) {
	for r != nil && ctx.Err() == nil {
		r.refreshIfDue(ctx)
		r.mu.Lock()
		wait := r.nextCheck.Sub(r.cluster.now())
		r.mu.Unlock()
		sleep(ctx, min(refreshPollInterval, max(minRefreshDelay/4, wait)))
	}
	r.finish()
}

// refresh renews the user's single sign-on access if that is needed, while holding the session file's lock. If rejectedAt
// is zero, it refreshes only when a refresh is due. Otherwise it is the start time of a rejected request, and it
// refreshes unless another process has done so since. done reports whether access was renewed.
func (r *ssoRefresher) refresh(ctx context.Context, rejectedAt time.Time) (done bool, err error) {
	unlock, err := lockFile(r.file + ".lock")
	if err != nil { // without the lock two programs could use one refresh token, and end both sign-ins
		return false, err
	}
	defer unlock()
	s, err := ReadSignIn(r.file)
	now := r.cluster.now()
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.nextCheck = s.nextAttempt()
		if s.Refresh == "" || s.User != r.cluster.identity.Key() {
			r.nextCheck = now.Add(refreshPollInterval) // until somebody signs in again
		}
	}()
	switch {
	case err != nil || s.Refresh == "" || s.User != r.cluster.identity.Key():
		return false, err
	case !rejectedAt.IsZero() && s.Done.After(rejectedAt):
		return true, nil
	case rejectedAt.IsZero() && now.Before(s.nextAttempt()), !rejectedAt.IsZero() && now.Sub(s.Tried) < minRefreshDelay:
		return false, nil
	}
	r.exchangeMu.Lock()
	defer r.exchangeMu.Unlock()
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	// the provider may accept a refresh token once: its response must not be lost
	err = r.exchangeToken(context.WithoutCancel(ctx), &s)
	if err != nil {
		s.Tried = r.cluster.now()
		s.Why = err.Error()
		r.cluster.log.Warn("cannot refresh single sign-on access", "ends", s.Ends, "err", err)
	}
	return err == nil, errors.Join(err, s.Save(r.file))
}

// exchangeToken trades the refresh token for a new ID token, and sends that to a node to extend the user's access.
func (r *ssoRefresher) exchangeToken(ctx context.Context, s *SSOSession) error {
	api := &Client{cluster: r.cluster} // has no refresher, which avoids recursion
	t, err := r.useRefreshToken(ctx, s)
	if bus.CodeOf(err) == bus.Unauthenticated {
		// Dex keeps one refresh token for a person, so another machine with this key may be the one that refreshes access.
		if me, meErr := api.Me(ctx); meErr == nil && me.ExpiresAt != nil && me.ExpiresAt.After(s.Ends) {
			s.MarkRefreshed(r.cluster.now(), *me.ExpiresAt)
			return nil
		}
	}
	if err != nil {
		return err
	}
	config, err := api.SSOOffer(ctx) // an admin may have set userinfo since the sign-in
	if err != nil {
		return err
	}
	in := bus.SignIn{IDToken: t.ID}
	if config.Userinfo && config.Issuer == s.Issuer && config.ClientID == s.ClientID {
		in.AccessToken = t.Access
	}
	if _, err := api.SignIn(ctx, in); err != nil {
		return err
	}
	me, err := api.Me(ctx)
	if err == nil && me.ExpiresAt != nil {
		s.MarkRefreshed(r.cluster.now(), *me.ExpiresAt)
	}
	return err
}

// useRefreshToken requests new tokens. A provider may accept each refresh token only once, so the new one is saved before
// anything else can fail, also if the response is otherwise useless. The old one is dropped only if the provider says that it
// is invalid: any other error may pass.
func (r *ssoRefresher) useRefreshToken(ctx context.Context, s *SSOSession) (Tokens, error) {
	t, err := s.exchange(ctx, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {s.Refresh}}, r.cluster.routes.proxy)
	if oauthErrorCode(err) == "invalid_grant" {
		s.Refresh = ""
	}
	if t.Refresh != "" && (t.Refresh != s.Refresh || t.BasicAuth != s.BasicAuth) {
		s.Refresh = t.Refresh
		s.BasicAuth = t.BasicAuth
		if err := s.Save(r.file); err != nil {
			return t, err
		}
	}
	return t, err
}

// sendWithRefresh sends a request, in a batch if possible. If the nodes reject the caller, it
// refreshes the single sign-on access and retries: a rejected request has had no effect.
func sendWithRefresh(ctx context.Context, c *Client, r request) (*response, error) {
	send := func() (*response, error) {
		if batcher := c.batcher.Load(); batcher != nil {
			return batcher.send(ctx, r)
		}
		return c.cluster.send(ctx, r)
	}
	c.refresher.refreshIfDue(ctx)
	began := c.cluster.now()
	resp, err := send()
	if err == nil && resp.status == http.StatusUnauthorized && c.refresher.refreshAfterRejection(ctx, began) {
		return send()
	}
	return resp, err
}
