package external

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Kubernetes is a real kube-apiserver with its etcd, on loopback. It has no kubelet, so no pod runs.
type Kubernetes struct {
	URL    string // also the claim iss of its tokens
	CAFile string

	t          testing.TB
	program    string
	dir, etcd  string
	port       int
	adminToken string
	keyFiles   []string // it signs with the last
	server     *exec.Cmd
}

// StartKubernetes starts a Kubernetes that runs until the test ends, or skips the test.
func StartKubernetes(t testing.TB) *Kubernetes {
	t.Helper()
	k := &Kubernetes{t: t, program: Find(t, "kube-apiserver", ""), dir: t.TempDir(), port: cluster.FreePort(t), adminToken: rand.Text()}
	k.URL = "https://" + cluster.Loopback(k.port)
	k.CAFile = filepath.Join(k.dir, "apiserver.crt")
	k.etcd = "http://" + cluster.Loopback(cluster.FreePort(t))
	peer := "http://" + cluster.Loopback(cluster.FreePort(t))
	Start(t, Find(t, "etcd", ""), "--data-dir", filepath.Join(k.dir, "etcd"), "--listen-client-urls", k.etcd, "--advertise-client-urls", k.etcd,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer)
	writePrivateFile(t, filepath.Join(k.dir, "tokens.csv"), []byte(k.adminToken+",admin,1,system:masters\n"))
	t.Cleanup(func() {
		k.Stop()
		if tier.NeedsLogs(t) {
			t.Logf("--- kube-apiserver ---\n%s", cluster.Tail(filepath.Join(k.dir, "log"), 10))
		}
	})
	k.RestartWithNewKey()
	return k
}

// Stop ends the apiserver.
func (k *Kubernetes) Stop() {
	if k.server != nil {
		_ = k.server.Process.Kill()
		_ = k.server.Wait()
		k.server = nil
	}
}

// RestartWithNewKey makes the apiserver sign with a new key. It still publishes the former ones, as in a rotation.
func (k *Kubernetes) RestartWithNewKey() {
	k.t.Helper()
	k.Stop()
	key := filepath.Join(k.dir, fmt.Sprintf("sa%d.key", len(k.keyFiles)))
	writePrivateFile(k.t, key, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(newRSAKey(k.t))}))
	k.keyFiles = append(k.keyFiles, key)
	args := []string{
		"--etcd-servers", k.etcd, "--bind-address", "127.0.0.1", "--advertise-address", "127.0.0.1", "--secure-port", strconv.Itoa(k.port),
		"--endpoint-reconciler-type", "none", "--cert-dir", k.dir, "--token-auth-file", filepath.Join(k.dir, "tokens.csv"),
		"--authorization-mode", "RBAC", "--service-cluster-ip-range", "10.96.0.0/24", "--service-account-signing-key-file", key,
		"--service-account-issuer", k.URL, "--service-account-jwks-uri", k.URL + "/openid/v1/jwks",
	}
	for _, file := range k.keyFiles {
		args = append(args, "--service-account-key-file", file)
	}
	log, err := os.Create(filepath.Join(k.dir, "log"))
	if err != nil {
		k.t.Fatal(err)
	}
	defer log.Close() //nolint:errcheck // the process has its own descriptor
	server := exec.CommandContext(context.WithoutCancel(k.t.Context()), k.program, args...)
	server.Stdout, server.Stderr = log, log
	if err := server.Start(); err != nil {
		k.t.Fatal(err)
	}
	k.server = server
	cluster.WaitReady(k.t, 3*time.Minute, "kube-apiserver to be ready", func() error {
		_, err := k.request(http.MethodGet, "/readyz", "")
		return err
	})
}

func (k *Kubernetes) request(method, path, body string) ([]byte, error) {
	ca, err := os.ReadFile(k.CAFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	r, err := http.NewRequestWithContext(k.t.Context(), method, k.URL+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+k.adminToken)
	r.Header.Set("Content-Type", "application/yaml")
	response, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close() //nolint:errcheck // the body is only read
	text, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %.300s", method, path, response.Status, text)
	}
	return text, err
}

// Do sends a request as the cluster's admin, with a body in YAML, and returns the JSON of the response. Unknown fields are errors.
func (k *Kubernetes) Do(method, path, body string) []byte {
	k.t.Helper()
	text, err := k.request(method, path+"?fieldValidation=Strict", body)
	if err != nil {
		k.t.Fatal(err)
	}
	return text
}

// DryRun returns the error with which the apiserver would refuse to create an object.
func (k *Kubernetes) DryRun(path, manifest string) error {
	_, err := k.request(http.MethodPost, path+"?fieldValidation=Strict&dryRun=All", manifest)
	return err
}

// Token asks for a token of a service account, as a kubelet does. spec is that of a TokenRequest.
func (k *Kubernetes) Token(namespace, account string, spec map[string]any) string {
	k.t.Helper()
	var response struct{ Status struct{ Token string } }
	request, err := json.Marshal(map[string]any{"spec": spec})
	if err == nil {
		path := fmt.Sprintf("/api/v1/namespaces/%s/serviceaccounts/%s/token", namespace, account)
		err = json.Unmarshal(k.Do(http.MethodPost, path, string(request)), &response)
	}
	if err != nil {
		k.t.Fatal(err)
	}
	return response.Status.Token
}
