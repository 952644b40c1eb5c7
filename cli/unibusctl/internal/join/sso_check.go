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
	"unibus.internal/cli/unibusctl/internal/diag"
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
	Claims   map[string]any    `json:"claims" doc:"The ID token's claims, exactly as the provider sent them."`
	Userinfo map[string]any    `json:"userinfo,omitempty"`
	Handle   bus.Handle        `json:"handle"`
	Groups   []string          `json:"groups"`
	Rooms    []bus.InvitedRoom `json:"rooms"`
	Refresh  bool              `json:"refreshed" doc:"True if the test needed to refresh the session, and succeeded."`
	Findings []SSOFinding      `json:"findings" doc:"The problems found. If one is critical, the exit code is 1."`
}

// SSOFinding is one mistake in the settings of unibus or of the provider, and its fix.
type SSOFinding struct {
	Severity diag.Severity `json:"severity"`
	Problem  string        `json:"problem"`
	Fix      string        `json:"fix"`
}

func (r *SSOReport) addFixAndProblem(severity diag.Severity, fix, format string, args ...any) {
	r.Findings = append(r.Findings, SSOFinding{severity, fmt.Sprintf(format, args...), fix})
}

// CheckSSO signs the user in with settings that need not be applied yet, has each node verify the tokens, and reports
// any mistakes in the settings. It changes nothing in the cluster or in any profile. It returns an error if it gets no
// token, or if no node responds.
func (s *Session) CheckSSO(ctx context.Context, settings bus.SSOSettings, nodes []Node) (report SSOReport, err error) {
	auth := Authorization{clientConfig: settings.ClientConfig()}
	if auth.provider, err = client.FindProvider(ctx, auth.clientConfig); err != nil {
		return report, err
	}
	if err := auth.probeLoginPage(ctx); err != nil {
		return report, err
	}

	s.Infof("if the browser shows an error, check that the provider has the client %s with the redirect URI %s",
		settings.Client, auth.clientConfig.Redirect)
	nonce := rand.Text()
	if err := s.authorize(ctx, &auth, nonce); err != nil {
		return report, err
	}
	receivedAt := s.Now()

	report = SSOReport{Issuer: settings.Issuer, Scopes: auth.provider.Scopes, Claims: map[string]any{}, Findings: []SSOFinding{}}
	result, node, err := s.inspectOnAllNodes(ctx, &report, nodes, settings, auth.tokens, nonce)
	if err != nil {
		return report, err
	}
	// If the groups or the name are missing, see whether the userinfo endpoint has them. That is the only case in which
	// the access token is sent although the userinfo setting is off.
	var withUserinfo inspection
	lacksClaims := !result.HasGroups || result.Handle == ""
	if result.Rejected == "" && lacksClaims && !settings.UsesUserinfo() {
		userinfoSettings := settings
		userinfoSettings.Userinfo = new(true)
		withUserinfo, _ = s.inspect(ctx, node, userinfoSettings, auth.tokens, nonce) // on error, the advice is just less specific
	}

	report.diagnose(settings, result, withUserinfo)
	report.checkTokenAge(settings, receivedAt)
	if result.Rejected == "" && settings.NeedsRefresh() {
		s.checkRefresh(ctx, &report, node, settings, auth, result)
	}
	return report, ctx.Err()
}

// inspectOnAllNodes has every node verify the tokens, and adds findings to report for those that fail or reject them.
// It returns the first node that accepts the tokens, or else the first that responds, and what that node read from
// them. It returns an error only if no node responds.
func (s *Session) inspectOnAllNodes(
	ctx context.Context, report *SSOReport, nodes []Node, settings bus.SSOSettings, tokens client.Tokens, nonce string,
) (best inspection, bestNode Node, err error) {
	var distinctRejections []inspection
	rejectedBy := map[string][]string{} // node URLs by reason
	for _, node := range nodes {
		result, nodeErr := s.inspect(ctx, node, settings, tokens, nonce)
		if nodeErr != nil {
			err = cmp.Or(err, nodeErr)
			report.addFixAndProblem(diag.Warning, "repeat the test when unibusctl status shows that all nodes are healthy and upgraded",
				"%s was not tested: %v", node.URL, nodeErr)
			continue
		}

		// Keep the first result, but replace a rejection with an acceptance.
		if bestNode.API == nil || (best.Rejected != "" && result.Rejected == "") {
			best, bestNode = result, node
		}
		if result.Rejected != "" {
			if rejectedBy[result.Rejected] == nil {
				distinctRejections = append(distinctRejections, result)
			}
			rejectedBy[result.Rejected] = append(rejectedBy[result.Rejected], node.URL)
		}
	}

	if bestNode.API == nil { // no node responded
		return best, bestNode, err
	}
	for _, rejection := range distinctRejections {
		report.addFixAndProblem(diag.Critical, fixForRejection(rejection), "%s: %s", strings.Join(rejectedBy[rejection.Rejected], ", "), rejection.Rejected)
	}
	return best, bestNode, nil
}

// checkRefresh tests whether single sign-on users can stay signed in. Their access ends after the time in the setting
// named "lasts", unless their client gets new tokens with a refresh token.
//
// It does one such refresh right away, and has a node inspect the new tokens. If they don't work, it adds a finding to
// report, with the fix and then the problem. beforeRefresh is what the node read from the original tokens.
func (s *Session) checkRefresh(ctx context.Context, report *SSOReport, node Node, settings bus.SSOSettings, auth Authorization, beforeRefresh inspection) {
	const disableRefreshAdvice = "take lasts out of the section sso, so that access lasts until the next sign-in"
	if auth.tokens.Refresh == "" {
		report.addFixAndProblem(diag.Critical, "allow the scope offline_access and refresh tokens for the client; some providers also need "+
			"params: prompt=consent. Or "+disableRefreshAdvice, "the provider gives no refresh token, so access would end after lasts")
		return
	}

	afterRefresh, err := s.refreshAndInspect(ctx, node, settings, auth)
	switch {
	case bus.CodeOf(err) == bus.Unavailable:
		report.addFixAndProblem(diag.Critical, "repeat the test", "the refresh was not tested: %v", err)
	case err != nil:
		report.addFixAndProblem(diag.Critical, "allow the refresh token grant for the client, or "+disableRefreshAdvice, "a refresh fails: %v", err)
	case afterRefresh.Rejected != "":
		report.addFixAndProblem(diag.Critical, disableRefreshAdvice, "a refreshed token is rejected: %s", afterRefresh.Rejected)
	case beforeRefresh.HasGroups && !afterRefresh.HasGroups:
		report.addFixAndProblem(diag.Critical, "set userinfo: true, or "+disableRefreshAdvice,
			"a refreshed token has no groups, so users would lose their rooms")
	default:
		report.Refresh = true
	}
}

// refreshAndInspect gets new tokens from the provider with auth's refresh token, and lets node inspect them.
func (s *Session) refreshAndInspect(ctx context.Context, node Node, settings bus.SSOSettings, auth Authorization) (inspection, error) {
	refreshed, err := auth.provider.Exchange(ctx, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {auth.tokens.Refresh}})
	if err != nil {
		return inspection{}, err
	}
	return s.inspect(ctx, node, settings, refreshed, "" /* no nonce */)
}

// probeLoginPage returns an error if the provider rejects the client or its redirect URI. A provider shows that only in
// the browser, while the command would keep waiting. Any other outcome is left for the real sign-in to report.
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

	// Fetch the page as a browser would, with cookies, but follow only a few redirects on the provider's own host.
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
