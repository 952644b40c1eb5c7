package join

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"time"

	"golang.org/x/oauth2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file implements unibusctl sso test: a real sign-in, whose tokens the nodes verify without registering anybody.

// Node is a client for one API address of the cluster.
type Node struct {
	URL string
	API *client.Client
}

// SSOReport is the result of CheckSSO, and the JSON output of sso test.
type SSOReport struct {
	Issuer   string            `json:"issuer"`
	Scopes   string            `json:"scopes"`
	Claims   map[string]any    `json:"claims"`
	Userinfo map[string]any    `json:"userinfo,omitempty"`
	Handle   bus.Handle        `json:"handle"`
	Groups   []string          `json:"groups"`
	Rooms    []bus.InvitedRoom `json:"rooms"`
	Refresh  bool              `json:"refreshed"` // a refresh was needed, tried and successful
	Findings []SSOFinding      `json:"findings"`
}

// SSOFinding is one mistake in the settings of unibus or of the provider, and its fix.
type SSOFinding struct {
	Severity term.Severity `json:"severity"`
	Problem  string        `json:"problem"`
	Fix      string        `json:"fix"`
}

func (r *SSOReport) addFinding(severity term.Severity, fix, format string, args ...any) {
	r.Findings = append(r.Findings, SSOFinding{severity, fmt.Sprintf(format, args...), fix})
}

// CheckSSO signs the user in under settings that need not be applied yet, and has each node verify the tokens. It changes nothing
// in the cluster or in any profile. It returns an error if it gets no token, or if no node responds.
func (s *Session) CheckSSO(ctx context.Context, settings bus.SSOSettings, nodes []Node) (r SSOReport, err error) {
	auth := Authorization{clientConfig: settings.ClientConfig()}
	if auth.provider, err = client.FindProvider(ctx, auth.clientConfig); err != nil {
		return r, err
	}
	if err := auth.probeLoginPage(ctx); err != nil {
		return r, err
	}
	s.Infof("if the browser shows an error, check that the provider has the client %s with the redirect URI %s",
		settings.Client, auth.clientConfig.Redirect)
	nonce := rand.Text()
	if err := s.authorize(ctx, &auth, nonce); err != nil {
		return r, err
	}
	arrived := s.Now()
	r = SSOReport{Issuer: settings.Issuer, Scopes: auth.provider.Scopes, Claims: map[string]any{}, Findings: []SSOFinding{}}
	seen, node, err := s.inspectOnAllNodes(ctx, &r, nodes, settings, auth.tokens, nonce)
	if err != nil {
		return r, err
	}
	// The access token is sent without the setting only if it may explain why there are no groups, or no name.
	var withUserinfo inspection
	lacksClaims := !seen.HasGroups || seen.Handle == ""
	if seen.Rejected == "" && lacksClaims && !settings.UsesUserinfo() {
		other := settings
		other.Userinfo = new(true)
		withUserinfo, _ = s.inspect(ctx, node, other, auth.tokens, nonce) // it only improves the advice
	}
	r.diagnose(settings, seen, withUserinfo)
	r.checkTokenAge(settings, arrived)
	if seen.Rejected == "" && settings.NeedsRefresh() {
		s.checkRefresh(ctx, &r, node, settings, auth, seen)
	}
	return r, ctx.Err()
}

// inspectOnAllNodes returns the first node that accepts the tokens, or else the first that responds, and what it has read. It
// adds a finding for each node that does not.
func (s *Session) inspectOnAllNodes(
	ctx context.Context, r *SSOReport, nodes []Node, settings bus.SSOSettings, t client.Tokens, nonce string,
) (best inspection, bestNode Node, err error) {
	var reasons []inspection
	rejectedBy := map[string][]string{}
	for _, node := range nodes {
		seen, nodeErr := s.inspect(ctx, node, settings, t, nonce)
		if nodeErr != nil {
			err = cmp.Or(err, nodeErr)
			r.addFinding(term.Warning, "repeat the test when unibusctl status shows that all nodes are healthy and upgraded",
				"%s was not tested: %v", node.URL, nodeErr)
			continue
		}
		if bestNode.API == nil || (best.Rejected != "" && seen.Rejected == "") {
			best, bestNode = seen, node
		}
		if seen.Rejected != "" {
			if rejectedBy[seen.Rejected] == nil {
				reasons = append(reasons, seen)
			}
			rejectedBy[seen.Rejected] = append(rejectedBy[seen.Rejected], node.URL)
		}
	}
	if bestNode.API == nil {
		return best, bestNode, err
	}
	for _, seen := range reasons {
		r.addFinding(term.Critical, fixForRejection(seen), "%s: %s", strings.Join(rejectedBy[seen.Rejected], ", "), seen.Rejected)
	}
	return best, bestNode, nil
}

// checkRefresh uses the refresh token once, as a client would after a third of the setting lasts.
func (s *Session) checkRefresh(ctx context.Context, r *SSOReport, node Node, settings bus.SSOSettings, auth Authorization, first inspection) {
	const withoutRefresh = "take lasts out of the section sso, so that access lasts until the next sign-in"
	if auth.tokens.Refresh == "" {
		r.addFinding(term.Critical, "allow the scope offline_access and refresh tokens for the client; some providers also need "+
			"params: prompt=consent. Or "+withoutRefresh, "the provider gives no refresh token, so access would end after lasts")
		return
	}
	t, err := auth.provider.Exchange(ctx, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {auth.tokens.Refresh}})
	var seen inspection
	if err == nil {
		seen, err = s.inspect(ctx, node, settings, t, "")
	}
	switch {
	case bus.CodeOf(err) == bus.Unavailable:
		r.addFinding(term.Critical, "repeat the test", "the refresh was not tested: %v", err)
	case err != nil:
		r.addFinding(term.Critical, "allow the refresh token grant for the client, or "+withoutRefresh, "a refresh fails: %v", err)
	case seen.Rejected != "":
		r.addFinding(term.Critical, withoutRefresh, "a refreshed token is rejected: %s", seen.Rejected)
	case first.HasGroups && !seen.HasGroups:
		r.addFinding(term.Critical, "set userinfo: true, or "+withoutRefresh,
			"a refreshed token has no groups, so users would lose their rooms")
	default:
		r.Refresh = true
	}
}

// probeLoginPage returns an error if the provider rejects the client or its redirect URI. A provider shows that only in the
// browser, while the command would wait. Any other outcome is left to the real sign-in.
func (a *Authorization) probeLoginPage(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	listener, err := listenForRedirect(ctx, a.clientConfig.Redirect)
	if err != nil {
		return err
	}
	_ = listener.Close() // only its address is needed
	page, err := a.loginURL(listener.uri, rand.Text(), rand.Text(), oauth2.GenerateVerifier())
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, page, nil)
	if err != nil {
		return err
	}
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	if roots := x509.NewCertPool(); roots.AppendCertsFromPEM([]byte(a.provider.CA)) {
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	jar, _ := cookiejar.New(nil) // it never fails
	browser := &http.Client{Transport: transport, Jar: jar, CheckRedirect: func(next *http.Request, via []*http.Request) error {
		if next.URL.Host != request.URL.Host || len(via) > 5 {
			return http.ErrUseLastResponse
		}
		return nil
	}}
	response, err := browser.Do(request)
	if err != nil {
		return nil
	}
	defer response.Body.Close() //nolint:errcheck // only the status counts
	if response.StatusCode != http.StatusBadRequest && response.StatusCode != http.StatusNotFound {
		return nil
	}
	rejected := bus.E(bus.Invalid, "the identity provider rejects the client %.200q or its redirect URI %s (HTTP status %d)",
		a.provider.ClientID, listener.uri, response.StatusCode)
	if listener.uri == a.clientConfig.Redirect {
		return rejected.WithHint("check sso.client, and register exactly this redirect URI at the provider")
	}
	return rejected.WithHint("check sso.client. If the provider compares ports, as Dex and Okta do, register http://127.0.0.1:8765/ there, " +
		"and set redirect: http://127.0.0.1:8765/")
}
