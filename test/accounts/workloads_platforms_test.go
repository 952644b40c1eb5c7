package accounts

import (
	"os"
	"regexp"
	"strings"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

const platformID = "0191e2f4-7c1a-4b6e-9d35-5a8c0f3b2e71"

// guideRule returns the flags for the claims in the guide's row about a platform.
func (w ciWorld) guideRule(platform string) (flags string) {
	w.t.Helper()
	_, rest, _ := strings.Cut(cluster.ReadRepositoryFile(w.t, "docs/programs/workload-logins.md"), "\n| "+platform+" |")
	row, _, _ := strings.Cut(rest, "\n")
	for _, m := range regexp.MustCompile("`([^` ]+=[^` ]+)`").FindAllStringSubmatch(row, -1) {
		flags += " --claim " + strings.Replace(m[1], "UUID", platformID, 1)
	}
	return flags
}

// testPlatforms tries the guide's rules with tokens in each platform's form. The keys are pasted, so no node contacts these URLs.
func (w ciWorld) testPlatforms() {
	type claims = external.Claims
	const circle, otherID = "oidc.circleci.com/", "0191e2f4-0000-4000-8000-000000000002"
	forgejo := claims{"sub": "repo:acme/shop:ref:refs/heads/main", "ref": "refs/heads/main", "event_name": "push", "repository": "acme/shop", "run_id": "7"}
	keys, err := os.ReadFile(w.issuer.KeysFile)
	noError(w.t, err)
	bundle := w.writeFile("bundle.json", strings.Replace(string(keys), `"sig"`, `"jwt-svid"`, 1))
	w.admin("credential", "create", "builds", "--account", "shop")
	for _, c := range []struct {
		name, url, rule, warning, instance string
		token                              claims
		refused                            []claims
	}{
		{
			"gitlab", "https://gitlab.example", w.guideRule("GitLab"), "", "job 302", external.GitLabClaims(),
			[]claims{{"pipeline_source": "merge_request_event"}, {"exp": time.Now().Unix() + 2*86400}},
		},
		{
			"forgejo", "https://code.example/api/actions", w.guideRule("Forgejo"), "", "run 4711", external.GitHubClaims(),
			[]claims{{"repository_id": "75"}, {"event_name": "pull_request_target"}},
		},
		{
			"older-forgejo", "https://code.example/api/actions", "--claim sub=repo:acme/shop:ref:refs/heads/main --claim event_name=push",
			"takes over a name", "run 7 of acme/shop", forgejo,
			[]claims{{"sub": "repo:eve/shop:ref:refs/heads/main"}, {"event_name": "pull_request_target"}},
		},
		{
			"circleci", "https://circleci.example/org/1", w.guideRule("CircleCI") + " --claim " + circle + "context-ids=deploy", "", "job 8 of github.com/acme/shop",
			claims{
				"sub": "org/1/project/2/user/3", circle + "project-id": platformID, circle + "vcs-origin": "github.com/acme/shop", circle + "job-id": "8",
				circle + "vcs-ref": "refs/heads/main", circle + "ssh-rerun": false, circle + "context-ids": []string{"test", "deploy"},
			},
			[]claims{
				{circle + "project-id": otherID},
				{circle + "vcs-origin": "github.com/eve/shop"},
				{circle + "ssh-rerun": true},
				{circle + "context-ids": []string{"test"}},
			},
		},
		{
			"buildkite", "https://buildkite.example", w.guideRule("Buildkite"), "", "job 9 of shop",
			claims{
				"sub": "organization:acme:pipeline:shop:ref:refs/heads/main:commit:9f31:step:build", "pipeline_id": platformID,
				"pipeline_slug": "shop", "build_branch": "main", "job_id": "9",
			},
			[]claims{{"pipeline_id": otherID}, {"pipeline_id": nil, "sub": "unibus:any"}, {"build_branch": "eve:main"}},
		},
		{
			"spire", "https://spire.example", w.guideRule("SPIRE"), "", "spiffe://example.org/billing",
			claims{"sub": "spiffe://example.org/billing"},
			[]claims{{"sub": "spiffe://example.org/web"}, {"iss": nil}},
		},
	} {
		keysFile := w.issuer.KeysFile
		if c.name == "spire" {
			keysFile = bundle
		}
		w.run(0, "issuer add "+c.name+" "+c.url+" --keys "+keysFile)
		r := w.run(0, "workload create builds "+c.name+" --account shop --issuer "+c.name+" "+c.rule, c.warning)
		if c.warning == "" && strings.Contains(r.Stderr, "WARNING") {
			w.t.Errorf("the guide's rule for %s: %s", c.name, r.Stderr)
		}
		_, audience, _ := strings.Cut(strings.TrimSpace(r.Stdout), "Audience: ")
		c.token["iss"] = c.url
		w.loginEverywhere(tokenOf(w.issuer.Token(audience, c.token)))
		w.run(0, "conn list --user builds", c.instance)
		for _, changes := range c.refused {
			w.wantRefused("a wrong token of "+c.name, tokenOf(w.issuer.Token(audience, c.token, changes)))
		}
	}
	w.run(1, "issuer add rke rke --keys "+bundle, "https://")
}
