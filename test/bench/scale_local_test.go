package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"unibus.internal/test/cluster"
)

// This file serves the rows of BenchmarkScale that need an empty cluster, or that change the nodes. They use a second
// cluster, which their chain starts with "unibusctl local up".

// localHome returns the home directory of the local cluster's operator, which also contains that cluster.
func (w *scaleWorld) localHome() string { return filepath.Join(w.dir, "local") }

func (w *scaleWorld) localDir() string { return filepath.Join(w.localHome(), "run") }

func (w *scaleWorld) localCommand(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(w.Bin, "unibusctl"), args...)
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + w.localHome(), "XDG_CONFIG_HOME=" + filepath.Join(w.localHome(), ".config"),
		"UNIBUS_RUN_DIR=" + w.localDir(), fmt.Sprint("UNIBUS_PORT_BASE=", w.localPortBase),
	}
	return cmd
}

// localProcesses returns the processes of the local cluster. They may have ended.
func (w *scaleWorld) localProcesses() (p clusterProcesses) {
	var description cluster.LocalDescription
	text, _ := os.ReadFile(filepath.Join(w.localDir(), "cluster.json"))
	_ = json.Unmarshal(text, &description) // the file is missing before the first start

	for _, node := range description.Nodes {
		p.pids = slices.AppendSeq(p.pids, maps.Values(node.PIDs))
		p.adminURLs = append(p.adminURLs, node.AdminURL)
	}
	return p
}

// removeLocalCluster stops and deletes the local cluster, if there is one.
func (w *scaleWorld) removeLocalCluster() {
	if _, err := os.Stat(w.localDir()); err != nil {
		return
	}
	if out, err := w.localCommand(context.WithoutCancel(w.T.Context()), "local", "down").CombinedOutput(); err != nil {
		w.T.Errorf("stop the local cluster: %v: %s", err, out)
	}
	if err := os.RemoveAll(w.localHome()); err != nil {
		w.T.Error(err)
	}
}
