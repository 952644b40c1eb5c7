package join

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/procgroup"
	"unibus.internal/internal/wording"
)

// This file implements single sign-on (OIDC). The browser shows the provider's login page and is redirected to a
// listener on this host. Over ssh the browser runs on another host, so the user pastes the redirect URL instead.

// FindSSOProfile sets s.Profile for single sign-on: to the profile that has signed in at these API URLs before, or else
// to a new one. A non-empty name selects the profile instead. keyFile is the path of the user's key for a new profile;
// if it is empty, the key goes into the profile's directory.
func (s *Session) FindSSOProfile(name, keyFile string) error {
	urls := nodes.SplitURLs(s.URLs)
	if name == "" {
		// Derive the temporary name from the URLs, so that an interrupted join finds its profile again.
		sum := sha256.Sum256([]byte(strings.Join(slices.Sorted(slices.Values(urls)), ",")))
		name = tempProfilePrefix + hex.EncodeToString(sum[:8])
		profiles, err := client.Profiles(s.Getenv)
		if err != nil {
			return err
		}

		// SignIn is the path of the file in which a profile stores its single sign-on session.
		hasSignedInHere := func(p client.Profile) bool { return sharesURL(p.APIURLs, urls) && localfile.Exists(p.SignIn()) }
		if i := slices.IndexFunc(profiles, hasSignedInHere); i >= 0 {
			name = profiles[i].Name
		}
	}

	dir, err := client.ProfileDir(s.Getenv, name)
	if err != nil {
		return err
	}
	profile := client.Profile{Name: filepath.Base(dir), Dir: dir, Identity: filepath.Join(dir, "identity.nk")}
	if keyFile == "-" || s.IsStdin(keyFile) {
		return clierr.Usagef("a profile stores the path of your key file, so that path cannot be - (stdin or stdout)")
	}
	if keyFile != "" {
		if profile.Identity, err = filepath.Abs(keyFile); err != nil {
			return err
		}
	}

	// Use an existing profile of that name, provided that it is for the same cluster.
	switch existing, err := client.OpenProfile(s.Getenv, dir); {
	case err == nil && !sharesURL(existing.APIURLs, urls):
		return bus.E(bus.Conflict, "cannot save the connection settings under this name: profile %s is there already, for another cluster",
			profile.Name).WithHint("%s ... --profile NAME, with another name", bus.ShellLiteral(s.Invoked().Command))
	case err == nil:
		profile = existing
	case bus.CodeOf(err) != bus.NotFound:
		return err
	}

	profile.CA = filepath.Join(dir, "ca.crt")
	profile.APIURLs = urls
	profile.NATSURLs = nodes.SplitURLs(s.NATSURL)
	s.Profile = profile
	return nil
}

// Authorization holds the result of an OIDC authorization, before it is presented to the cluster.
type Authorization struct {
	clientConfig bus.SSOClientConfig
	provider     client.Provider
	tokens       client.Tokens
}

// signInTimeout limits how long the user may take on the provider's login page.
const signInTimeout = 10 * time.Minute

// Authorize runs the OIDC authorization code flow with PKCE. The nonce binds the ID token to the user's key.
func (s *Session) Authorize(ctx context.Context, api *client.Client) (auth Authorization, err error) {
	if auth.clientConfig, err = api.SSOOffer(ctx); err != nil {
		return auth, err
	}
	if auth.provider, err = client.FindProvider(ctx, auth.clientConfig); err != nil {
		return auth, err
	}
	return auth, s.authorize(ctx, &auth, protocol.SSONonce(api.Key(), auth.clientConfig.Challenge))
}

// authorize lets the user sign in at auth.provider with their browser, and stores the resulting tokens in auth.
func (s *Session) authorize(ctx context.Context, auth *Authorization, nonce string) error {
	ctx, cancel := context.WithTimeout(ctx, signInTimeout)
	defer cancel()

	listener, err := listenForRedirect(ctx, auth.clientConfig.Redirect)
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // the command ends

	// The redirect arrives either at the listener, or as a URL that the user pastes.
	state := rand.Text()
	verifier := oauth2.GenerateVerifier()
	callbacks := make(chan url.Values)
	go listener.serve(ctx, state, callbacks)
	go s.readPastedRedirects(ctx, state, callbacks)

	// Repeat only if the provider rejects the "groups" scope.
	for {
		loginPage, err := auth.loginURL(listener.uri, state, nonce, verifier)
		if err != nil {
			return err
		}
		response, err := s.waitForRedirect(ctx, loginPage, callbacks)
		if err != nil {
			return err
		}
		if response.Get("error") == "invalid_scope" && auth.dropGuessedScope() {
			s.Infof("the identity provider rejected the 'groups' scope for this client: trying without it")
			continue
		}
		if err := s.checkRedirect(response, auth.provider); err != nil {
			return err
		}

		auth.tokens, err = auth.provider.Exchange(ctx, url.Values{
			"grant_type": {"authorization_code"}, "code": {response.Get("code")},
			"redirect_uri": {listener.uri}, "code_verifier": {verifier},
		})
		auth.provider.BasicAuth = auth.tokens.BasicAuth // remember which kind of client authentication worked
		return err
	}
}

// loginURL returns the URL of the provider's login page, including any extra parameters from the cluster's settings.
func (a *Authorization) loginURL(redirect, state, nonce, verifier string) (string, error) {
	params, err := url.ParseQuery(a.clientConfig.Params)
	if err != nil {
		return "", bus.E(bus.Invalid, "invalid parameters for the provider's login page: %w",
			err).WithHint("ask an admin to check sso.params in the access file")
	}

	config := oauth2.Config{
		ClientID: a.provider.ClientID, Endpoint: oauth2.Endpoint{AuthURL: a.provider.PageURL},
		RedirectURL: redirect, Scopes: strings.Fields(a.provider.Scopes),
	}
	page, err := url.Parse(config.AuthCodeURL(state, oidc.Nonce(nonce), oauth2.S256ChallengeOption(verifier)))
	if err != nil {
		return "", bus.E(bus.Invalid, "the provider's login page has no valid address: %w", err)
	}

	// Merge the parameters by hand, because the oauth2 package's options can't repeat one, such as "resource".
	maps.Copy(params, page.Query())
	page.RawQuery = params.Encode()
	return page.String(), nil
}

// dropGuessedScope removes the "groups" scope, unless an admin configured the scopes, and reports whether it did.
// Keycloak advertises the scopes of the whole realm, but rejects those that aren't assigned to the client.
func (a *Authorization) dropGuessedScope() bool {
	scopes := strings.Fields(a.provider.Scopes)
	i := slices.Index(scopes, "groups")
	if i < 0 || a.clientConfig.Scopes != "" {
		return false
	}
	a.provider.Scopes = strings.Join(slices.Delete(scopes, i, i+1), " ")
	return true
}

// waitForRedirect shows and opens the login page, and returns the query parameters of the provider's redirect.
func (s *Session) waitForRedirect(ctx context.Context, page string, callbacks <-chan url.Values) (url.Values, error) {
	s.Infof("to sign in with single sign-on, open this link on any machine:")
	s.Infof("%s", page)
	s.Infof("if you sign in on another machine, the browser is redirected to a page that fails to load. This is expected: " +
		"paste the address of that page here")
	s.openBrowser(ctx, page)

	select {
	case response := <-callbacks:
		return response, nil
	case <-ctx.Done():
		return nil, bus.E(bus.Unavailable, "stopped waiting because the sign-in wasn't completed in the browser").WithHint("%s", bus.ShellLiteral(s.Invoked().Command))
	}
}

// readPastedRedirects reads redirect URLs that the user pastes, and sends the parameters of those with the expected
// state to callbacks. It stops after one that has an authorization code.
func (s *Session) readPastedRedirects(ctx context.Context, state string, callbacks chan<- url.Values) {
	for lines := bufio.NewScanner(s.RawStdin()); lines.Scan() && ctx.Err() == nil; {
		u, err := url.Parse(strings.TrimSpace(lines.Text()))
		if err != nil || u.Query().Get("state") != state {
			if strings.TrimSpace(lines.Text()) != "" {
				s.Infof("this is not the address from this sign-in. Paste the one that contains state=%s", state)
			}
			continue
		}

		select {
		case callbacks <- u.Query():
		case <-ctx.Done():
		}
		if u.Query().Has("code") {
			return
		}
	}
}

// checkRedirect returns an error unless the redirect came from provider p and has an authorization code.
func (s *Session) checkRedirect(response url.Values, p client.Provider) error {
	if issuer := response.Get("iss"); issuer != "" && issuer != p.Issuer {
		return bus.E(bus.Unauthenticated, "the sign-in response came from an identity provider other than the configured one: %.100q",
			issuer).WithHint("%s", bus.ShellLiteral(s.Invoked().Command))
	}
	if response.Get("code") != "" {
		return nil
	}

	rejection := bus.E(bus.Unauthenticated, "the identity provider rejected the sign-in: %.200q",
		cmp.Or(response.Get("error_description"), response.Get("error"), "no reason"))
	switch response.Get("error") {
	case "invalid_scope":
		return rejection.WithHint("ask an admin to allow the scopes %s for this client at the identity provider, or to change sso.scopes", p.Scopes)
	case "unauthorized_client", "unsupported_response_type":
		return rejection.WithHint("ask an admin to allow the authorization code flow for the client %s at the identity provider", p.ClientID)
	case "access_denied":
		return rejection.WithHint("%s; if it fails again, ask an admin to assign your account to the client at the identity provider",
			bus.ShellLiteral(s.Invoked().Command))
	}
	return rejection.WithHint("%s; if it refuses again, ask an admin", bus.ShellLiteral(s.Invoked().Command))
}

// redirectListener receives the OIDC redirect from the browser.
type redirectListener struct {
	net.Listener
	uri string
}

// listenForRedirect listens on the port of the redirect URL, or on a free port if the URL names none. Providers accept
// any loopback port in that case.
func listenForRedirect(ctx context.Context, redirect string) (*redirectListener, error) {
	u, err := url.Parse(redirect)
	if err != nil {
		return nil, bus.E(bus.Invalid, "invalid redirect URI for the provider: %w",
			err).WithHint("ask an admin to check sso.redirect in the access file")
	}

	host := u.Hostname()
	if host == "localhost" {
		host = "127.0.0.1"
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, cmp.Or(u.Port(), "0")))
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot listen for the browser's redirect on %s: %w", redirect,
			err).WithHint("stop the program that is using this port, then run the command again")
	}

	// The URI for the provider must have the port that is really in use.
	_, port, _ := net.SplitHostPort(l.Addr().String())
	u.Host = net.JoinHostPort(u.Hostname(), port)
	u.Path = cmp.Or(u.Path, "/")
	return &redirectListener{l, u.String()}, nil
}

// serve accepts the browser's OIDC redirect and sends its query parameters to callbacks. Any web page can send the browser to
// this listener, so only a request with the expected state parameter is accepted.
func (l *redirectListener) serve(ctx context.Context, state string, callbacks chan<- url.Values) {
	s := &http.Server{ReadHeaderTimeout: 5 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("Connection", "close")
		if r.URL.Query().Get("state") != state {
			w.WriteHeader(http.StatusNotFound)
			return
		}

		_, _ = w.Write([]byte("You can close this page and return to your terminal.\n"))
		_ = http.NewResponseController(w).Flush()
		select {
		case callbacks <- r.URL.Query():
		case <-ctx.Done():
		}
	})}
	_ = s.Serve(l) // runs until the listener is closed
}

// openBrowser opens page in the user's browser, if this host has one. It doesn't wait for the browser to exit.
func (s *Session) openBrowser(ctx context.Context, page string) {
	// $BROWSER is a colon-separated list of commands.
	command := strings.Fields(strings.Split(s.Getenv("BROWSER"), ":")[0])
	if len(command) == 0 {
		command = map[string][]string{"darwin": {"open"}, "windows": {"rundll32", "url.dll,FileProtocolHandler"}}[runtime.GOOS]
	}
	if len(command) == 0 {
		if s.Getenv("DISPLAY") == "" && s.Getenv("WAYLAND_DISPLAY") == "" {
			return
		}
		command = []string{"xdg-open"}
	}

	// The browser must keep running after unibusctl exits or is interrupted.
	browser := exec.CommandContext(context.WithoutCancel(ctx), command[0], append(command[1:], page)...)
	procgroup.Detach(browser)
	if err := browser.Start(); err != nil {
		s.Infof("could not open a browser: %v", err)
		return
	}
	go func() { _ = browser.Wait() }()
}

// SignIn presents the provider's tokens to the cluster. That registers the profile's key for the single sign-on
// identity, or extends the access of its existing user. It then renames a temporary profile after the user, and saves
// what is needed to refresh the sign-in.
func (s *Session) SignIn(ctx context.Context, api *client.Client, auth Authorization) (r Result, err error) {
	if err := s.Profile.Save(); err != nil {
		return r, err
	}

	request := bus.SignIn{IDToken: auth.tokens.ID, Challenge: auth.clientConfig.Challenge, Handle: s.Handle, Replace: s.Replace}
	if auth.clientConfig.Userinfo {
		request.AccessToken = auth.tokens.Access
	}
	r.Change, err = api.SignIn(ctx, request)
	if isUnexplainedRejection(err) {
		return r, bus.E(bus.Unauthenticated, "the cluster rejected the token from your identity provider").
			WithHint("%s; if it fails again, ask an admin to run unibusctl sso test, or journalctl -u unibus-membership",
				bus.ShellLiteral(s.Invoked().Command))
	}

	if err != nil {
		return r, err
	}
	if err := s.finishRegistration(ctx, api, &r); err != nil {
		return r, err
	}

	session := client.SSOSession{V: 1, User: api.Key(), Provider: auth.provider}
	if auth.clientConfig.Renews { // the cluster expects the client to refresh its token
		session.Refresh = auth.tokens.Refresh
	}
	if r.User.ExpiresAt != nil {
		session.MarkRefreshed(s.Now(), *r.User.ExpiresAt)
		s.Infof("access lasts until %s%s", wording.FormatTime(r.User.ExpiresAt), refreshAdvice(auth.clientConfig, session))
	}
	return r, session.Save(s.Profile.SignIn())
}

// refreshAdvice returns the end of the sentence "access lasts until ...", which tells the user what happens then.
func refreshAdvice(config bus.SSOClientConfig, session client.SSOSession) string {
	switch {
	case session.Refresh != "":
		return ", and unibus refreshes it while it is used on this machine"
	case config.Renews:
		return fmt.Sprintf("; then run unibusctl join again. The provider gives no refresh token: an admin can add the scope offline_access (%s)",
			"scopes in the access file")
	}
	return "; then run unibusctl join again"
}
