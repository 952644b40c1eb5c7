package accounts

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// podWorld has a real kube-apiserver as the issuer prod, and two programs that read the token file of one pod.
type podWorld struct {
	loginWorld
	kube      *external.Kubernetes
	audience  string
	tokenFile string
	pods      int
	caller    *stockProgram // has a login token
}

// The guide's recipes for nats.go and nats.js run through a renewed token, a new signing key, an unreachable issuer, a dead node and
// a revoke.
func TestPodsOfARealKubernetes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	modules := external.InstallModules(t, cluster.RepositoryFile("test/programs/testdata/echo/echo.cjs"))
	w := &podWorld{kube: external.StartKubernetes(t), tokenFile: filepath.Join(t.TempDir(), "token")}
	w.loginWorld = startLoginWorld(t, cluster.Options{Long: true})
	w.setUp()
	w.startPrograms(modules)
	w.wantProgramsAs("billing-1")
	w.refuseOtherTokens()

	t.Log("a renewed token, while the former is useless")
	w.run(0, "user suspend billing --yes")
	w.run(0, "user resume billing")
	cluster.WaitFor(t, time.Minute, "the programs to try their old token thrice each", func() error {
		if n := w.closedLogins("workload_outdated"); n < 6 {
			return fmt.Errorf("%v attempts", n)
		}
		return nil
	})
	w.waitForNewTokens("billing")
	w.wantProgramsAs(w.renew())

	t.Log("a new signing key")
	w.kube.RestartWithNewKey()
	pod := w.renew()
	w.run(0, "conn kick billing --yes")
	w.wantProgramsAs(pod)
	w.run(0, "issuer list", "2 fetched")
	w.waitForWords(patience, "user show billing --json", "unknown key")

	t.Log("an unreachable issuer")
	pod = w.renew()
	w.kube.Stop()
	w.wantLoginClosed(1, tokenOf(external.StartIssuer(t).Token(w.audience, external.Claims{"iss": w.kube.URL})))
	w.waitForWords(2*time.Minute, "issuer list", "2, fetch FAILS")
	cluster.WaitFor(t, patience, "every node to report the failure", func() error {
		if n := w.Metric(cluster.Membership, "unibus_issuers_failing"); n != 3 {
			return fmt.Errorf("%v do", n)
		}
		return nil
	})
	w.run(0, "conn kick billing --yes")
	w.wantProgramsAs(pod)

	t.Log("a dead node")
	dead := int(w.connections()[0].Server[1] - '0')
	w.Kill(dead)
	w.wantAnswers()
	w.StartNode(dead)
	w.WaitHealthy(2 * time.Minute)
	w.wantProgramsAs(pod)

	t.Log("a revoke")
	w.run(0, "workload revoke billing k8s --yes", "closed 2")
	token, err := os.ReadFile(w.tokenFile)
	noError(t, err)
	w.wantRefused("the token after the revoke", tokenOf(string(token)))
	w.createWorkload("billing", "k8s", podRule)
	w.wantLoginClosed(1, tokenOf(string(token)))
	if open := w.connections(); len(open) > 0 {
		t.Errorf("after the revoke: %+v", open)
	}
	w.wantNoTokenInLogs()
}

const podRule = "--issuer prod --claim sub=system:serviceaccount:shop:billing"

func (w *podWorld) setUp() {
	w.kube.Do(http.MethodPost, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", `{metadata: {name: keys},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:service-account-issuer-discovery"},
  subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:unauthenticated"}]}`)
	w.kube.Do(http.MethodPost, "/api/v1/namespaces", "metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: restricted}}")
	for _, account := range []string{"billing", "other"} {
		w.kube.Do(http.MethodPost, "/api/v1/namespaces/shop/serviceaccounts", "metadata: {name: "+account+"}")
	}
	w.admin("issuer", "add", "prod", w.kube.URL, "--issuer-ca", w.kube.CAFile)
	w.admin("credential", "create", "billing", "--account", "shop")
	w.audience = w.createWorkload("billing", "k8s", podRule)
	w.renew()
	secret, _ := w.token(w.granted("caller"), "--account", "shop")
	w.caller = w.startStockProgram(nats.Token(secret))
}

// renew creates the guide's pod under a new name, which tells its token from the previous pod's, and does what a
// kubelet does for its volume.
func (w *podWorld) renew() (name string) {
	w.t.Helper()
	w.pods++
	name = fmt.Sprint("billing-", w.pods)
	manifest := strings.NewReplacer("billing-0", name, guideCluster+"billing/k8s", w.audience).Replace(w.recipe("apiVersion: v1"))
	var pod struct {
		Spec struct {
			ServiceAccountName string
			Volumes            []struct {
				Projected struct {
					Sources []struct{ ServiceAccountToken map[string]any }
				}
			}
		}
	}
	decode(w.t, string(w.kube.Do(http.MethodPost, "/api/v1/namespaces/shop/pods", manifest)), &pod)
	volume := pod.Spec.Volumes[0].Projected.Sources[0].ServiceAccountToken
	token := w.kube.Token("shop", pod.Spec.ServiceAccountName, map[string]any{
		"audiences": []any{volume["audience"]}, "expirationSeconds": volume["expirationSeconds"],
		"boundObjectRef": map[string]any{"kind": "Pod", "apiVersion": "v1", "name": name},
	})
	noError(w.t, os.WriteFile(w.tokenFile+".new", []byte(token), 0o600))
	noError(w.t, os.Rename(w.tokenFile+".new", w.tokenFile))
	w.kube.Do(http.MethodDelete, "/api/v1/namespaces/shop/pods/"+name, "") // as the guide says, that revokes nothing
	return name
}

func (w *podWorld) startPrograms(modules string) {
	t := w.t
	w.recipe("func connect")
	nc, err := connect(w.URLs(w.NATSURL), w.CA(), w.tokenFile)
	noError(t, err)
	t.Cleanup(nc.Close)
	_, err = nc.Subscribe("ping.go", func(m *nats.Msg) { _ = m.Respond(nil) })
	noError(t, err)

	script := w.writeFile("pod.mjs", w.recipe("import { readFileSync }")+`nc.subscribe("ping.js", { callback: (_, m) => m.respond() });`)
	noError(t, os.Symlink(filepath.Join(modules, "node_modules"), filepath.Join(filepath.Dir(script), "node_modules")))
	node := exec.CommandContext(context.WithoutCancel(t.Context()), "node", script)
	node.Env = append(os.Environ(), "NATS_URL="+w.URLs(w.NATSURL), "NATS_CA="+w.CA(), "NATS_TOKEN_FILE="+w.tokenFile)
	node.Stderr = os.Stderr
	noError(t, node.Start())
	t.Cleanup(func() {
		_ = node.Process.Kill()
		_ = node.Wait()
	})
}

func (w *podWorld) wantAnswers() {
	w.t.Helper()
	for _, subject := range []string{"ping.go", "ping.js"} {
		cluster.WaitFor(w.t, 3*time.Minute, "an answer on "+subject, func() error {
			_, err := w.caller.Request(subject, nil, 2*time.Second)
			return err
		})
	}
}

func (w *podWorld) connections() []bus.ConnectionInfo {
	w.t.Helper()
	var list bus.ConnectionList
	decode(w.t, w.admin("conn", "list", "--user", "billing", "--json"), &list)
	return list.Connections
}

// wantProgramsAs waits until both programs work, with the token of this pod.
func (w *podWorld) wantProgramsAs(pod string) {
	w.t.Helper()
	w.wantAnswers()
	cluster.WaitFor(w.t, patience, "both programs to be connected as "+pod, func() error {
		open := w.connections()
		if len(open) != 2 || open[0].Instance != "pod shop/"+pod || open[1].Instance != open[0].Instance {
			return fmt.Errorf("%+v", open)
		}
		return nil
	})
}

func (w *podWorld) refuseOtherTokens() {
	for what, token := range map[string]string{
		"another service account": w.kube.Token("shop", "other", map[string]any{"audiences": []string{w.audience}}),
		"the default audience":    w.kube.Token("shop", "billing", map[string]any{}),
		"two audiences":           w.kube.Token("shop", "billing", map[string]any{"audiences": []string{w.audience, "vault"}}),
		"a token for a year":      w.kube.Token("shop", "billing", map[string]any{"audiences": []string{w.audience}, "expirationSeconds": 365 * 86400}),
	} {
		w.wantRefused(what, tokenOf(token))
	}
}
