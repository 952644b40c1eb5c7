package accounts

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const shopObjects = "/api/v1/namespaces/shop/"

// A real kube-apiserver admits each pod of the manual to a restricted namespace. The sidecar's arguments and probe work with the
// volume that its pod describes, and only under the right service account.
func TestRecipesInARestrictedNamespace(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := &podWorld{kube: external.StartKubernetes(t), tokenFile: filepath.Join(t.TempDir(), "token")}
	w.loginWorld = startLoginWorld(t, cluster.Options{Long: true})
	w.setUp()
	w.kube.Do(http.MethodPost, shopObjects+"serviceaccounts", "metadata: {name: default}") // no controller runs
	for _, page := range []string{"programs/workload-logins.md", "programs/proxy.md", "operate/containers.md"} {
		noError(t, w.kube.DryRun(shopObjects+"pods", w.podOf(page)))
		err := w.kube.DryRun(shopObjects+"pods", strings.ReplaceAll(w.podOf(page), "RuntimeDefault", "Unconfined"))
		if err == nil || !strings.Contains(err.Error(), "violates PodSecurity") {
			t.Errorf("the pod of %s without its seccomp profile: %v", page, err)
		}
	}
	ca, err := os.ReadFile(w.CA())
	noError(t, err)
	w.kube.Do(http.MethodPost, shopObjects+"configmaps", fmt.Sprintf("{metadata: {name: unibus-ca}, data: {client-ca.crt: %q}}", ca))

	sidecar, probe := w.startSidecar("billing")
	nc := sidecar.Connect(nats.NoReconnect())
	if r := probe(); r.Code != 0 || strings.Contains(r.Stderr, "WARNING") {
		t.Errorf("the probe: %+v", r)
	}
	w.run(0, "conn list --user billing --json", "pod shop/of-billing")

	stranger, strangersProbe := w.startSidecar("default")
	if r := strangersProbe(); r.Code != 1 {
		t.Errorf("the probe under another service account: %+v", r)
	}
	stranger.WaitForLog(`sub "system:serviceaccount:shop:default" and iss "` + w.kube.URL)

	w.run(0, "workload revoke billing k8s --yes")
	cluster.WaitFor(t, patience, "the program's connection to end", func() error {
		if err := nc.Publish("ping", nil); !nc.IsClosed() {
			return fmt.Errorf("it is open, and a publish gives %w", err)
		}
		return nil
	})
	if r := probe(); r.Code != 1 {
		t.Errorf("the probe after the revoke: %+v", r)
	}
}

// podOf returns the manifest of the pod on a page of the manual.
func (w *podWorld) podOf(page string) string {
	w.t.Helper()
	for _, block := range guideBlockPattern.FindAllStringSubmatch(cluster.ReadRepositoryFile(w.t, "docs/"+page), -1) {
		if strings.Contains(block[2], "kind: Pod") {
			return strings.ReplaceAll(block[2], guideCluster+"billing/k8s", w.audience)
		}
	}
	w.t.Fatalf("%s has no pod", page)
	return ""
}

// sidecarPod is what a kubelet reads of the guide's pod.
type sidecarPod struct {
	Metadata struct{ Name string }
	Spec     struct {
		ServiceAccountName string
		InitContainers     []struct {
			Args         []string
			StartupProbe struct{ Exec struct{ Command []string } }
			VolumeMounts []struct{ MountPath string }
		}
		Volumes []struct {
			Projected struct{ Sources []volumeSource }
		}
	}
}

type volumeSource struct {
	ConfigMap           struct{ Name string }
	ServiceAccountToken struct {
		Path, Audience    string
		ExpirationSeconds int
	}
}

// serviceLinks are the variables of a pod whose namespace has a Service with the name unibus.
var serviceLinks = map[string]string{
	"KUBERNETES_SERVICE_HOST": "127.0.0.1", "UNIBUS_SERVICE_HOST": "127.0.0.1", "UNIBUS_SERVICE_PORT": "4250", "UNIBUS_PORT": "tcp://127.0.0.1:4250",
	"UNIBUS_PORT_4250_TCP": "tcp://127.0.0.1:4250", "UNIBUS_PORT_4250_TCP_PROTO": "tcp", "UNIBUS_PORT_4250_TCP_PORT": "4250",
	"UNIBUS_PORT_4250_TCP_ADDR": "127.0.0.1",
}

// startSidecar creates the guide's pod, and runs its sidecar in place of a kubelet, with other addresses and another mount point.
func (w *podWorld) startSidecar(serviceAccount string) (_ *team.Proxy, probe func() cluster.Result) {
	names := strings.NewReplacer("billing-0", "of-"+serviceAccount, "serviceAccountName: billing", "serviceAccountName: "+serviceAccount)
	var pod sidecarPod
	decode(w.t, string(w.kube.Do(http.MethodPost, shopObjects+"pods", names.Replace(w.podOf("programs/proxy.md")))), &pod)
	volume := w.t.TempDir()
	for _, source := range pod.Spec.Volumes[0].Projected.Sources {
		for name, content := range w.filesOf(pod, source) {
			noError(w.t, os.WriteFile(filepath.Join(volume, name), []byte(content), 0o400))
		}
	}
	container := pod.Spec.InitContainers[0]
	flags := []string{"--nats-url", w.URLs(w.NATSURL)}
	for _, arg := range container.Args[1:] {
		flags = append(flags, strings.Replace(arg, container.VolumeMounts[0].MountPath, volume, 1))
	}
	p := team.StartProxy(w.t, flags...)
	return p, func() cluster.Result {
		return w.CLIEnvironment(serviceLinks, nil, slices.Concat(container.StartupProbe.Exec.Command[1:], []string{"--listen", p.Address})...)
	}
}

func (w *podWorld) filesOf(pod sidecarPod, source volumeSource) map[string]string {
	if name := source.ConfigMap.Name; name != "" {
		var configMap struct{ Data map[string]string }
		decode(w.t, string(w.kube.Do(http.MethodGet, shopObjects+"configmaps/"+name, "")), &configMap)
		return configMap.Data
	}
	wanted := source.ServiceAccountToken
	token := w.kube.Token("shop", pod.Spec.ServiceAccountName, map[string]any{
		"audiences": []string{wanted.Audience}, "expirationSeconds": wanted.ExpirationSeconds,
		"boundObjectRef": map[string]any{"kind": "Pod", "apiVersion": "v1", "name": pod.Metadata.Name},
	})
	return map[string]string{wanted.Path: token}
}
