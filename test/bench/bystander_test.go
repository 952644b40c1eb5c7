package bench

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
)

// A bystander is another user who logs in beside a crowd. It has a process of its own, because in that of the crowd it would wait
// behind thousands of TLS handshakes, and time out however quick the cluster is.

// bystanderEnv has the file of the CA and the URL of each node, one on a line.
const bystanderEnv = "UNIBUS_TEST_BYSTANDER"

func TestMain(m *testing.M) {
	if ca, urls, isBystander := strings.Cut(os.Getenv(bystanderEnv), "\n"); isBystander {
		runBystander(ca, strings.Fields(urls))
		return
	}
	m.Run()
}

// runBystander logs in twice a second, at one node after the other, until its input ends. Then it prints its tries and failures.
func runBystander(ca string, urls []string) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	fmt.Fprintln(os.Stdout, "ready")
	var logins sync.WaitGroup
	var failures atomic.Int64
	tries := 0
	for ; tries == 0 || ctx.Err() == nil; tries++ {
		url := urls[tries%len(urls)]
		logins.Go(func() {
			nc, err := nats.Connect(url, nats.RootCAs(ca), nats.IgnoreDiscoveredServers())
			if err != nil {
				failures.Add(1)
				return
			}
			nc.Close()
		})
		cluster.Wait(ctx, 500*time.Millisecond)
	}
	logins.Wait()
	fmt.Fprintln(os.Stdout, tries, failures.Load())
}

// logInBeside runs a bystander against some nodes while do runs.
func (s *crowdedSite) logInBeside(nodes []int, do func()) (tries, failures int) {
	must := func(err error) {
		if err != nil {
			s.T.Fatalf("the bystander: %v", err)
		}
	}
	lines := []string{s.CA()}
	for _, i := range nodes {
		lines = append(lines, strings.Replace(s.NATSURL(i), "://", "://"+s.other+"@", 1))
	}
	cmd := exec.CommandContext(s.T.Context(), os.Args[0])
	cmd.Env = []string{bystanderEnv + "=" + strings.Join(lines, "\n")}
	input, err := cmd.StdinPipe()
	must(err)
	pipe, err := cmd.StdoutPipe()
	must(err)
	must(cmd.Start())
	output := bufio.NewReader(pipe)
	_, err = output.ReadString('\n')
	must(err)
	do()
	must(input.Close())
	_, err = fmt.Fscan(output, &tries, &failures)
	must(err)
	must(cmd.Wait())
	return tries, failures
}
