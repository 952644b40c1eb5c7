// Unibus-local manages a development cluster in the repository's .run directory. It works like "unibusctl local".
//
// It is called by "make up", "make down" and "make status", and by the test suites of earlier releases.
package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

const usage = `usage: unibus-local up|down|status|render|kill NODE|empty NODE

  up       start what is not running, wait until it is healthy, make the first admin
  down     stop everything that up started
  status   show every process; exit 0 if all are healthy, else 3
  render   write keys, certificates and configuration only
  kill     end all processes of n1, n2 or n3 as a power cut would; up starts them again
  empty    stop a node, remove what its nats-server has stored, and start it again

UNIBUS_RUN_DIR      directory of the cluster (default: .run)
UNIBUS_PORT_OFFSET  moves every port: 0, 100, ... 900 (default: where the cluster was before, else 0)
`

func main() {
	args := os.Args[1:]
	if len(args) == 0 {
		fmt.Fprint(os.Stderr, usage)
		os.Exit(2)
	}
	switch args[0] {
	case "-h", "--help", "help":
		fmt.Print(usage)
		return
	case "up", "down", "status":
	case "server": // from a membership service that an earlier release has started
		args = slices.Concat([]string{"node", "server", os.Getenv("UNIBUS_NODE")}, args[1:])
	default:
		args = slices.Concat([]string{"node"}, args)
	}
	self, err := os.Executable()
	if err == nil {
		unibusctl := filepath.Join(filepath.Dir(self), "unibusctl")
		dir := cmp.Or(os.Getenv("UNIBUS_RUN_DIR"), ".run")
		err = syscall.Exec(unibusctl, slices.Concat([]string{unibusctl, "local"}, args, []string{"--dir", dir}), os.Environ())
	}
	fmt.Fprintln(os.Stderr, "unibus-local: run unibusctl:", err)
	os.Exit(1)
}
