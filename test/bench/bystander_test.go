package bench

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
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

// bystanderEnv has the file of the CA, the source address or an empty line, and the URL of each node, one on a line.
const bystanderEnv = "UNIBUS_TEST_BYSTANDER"

func TestMain(m *testing.M) {
	if lines := strings.Split(os.Getenv(bystanderEnv), "\n"); len(lines) > 2 {
		runBystander(lines[0], lines[1], lines[2:])
		return
	}
	m.Run()
}

// runBystander logs in twice a second, at one node after the other, until its input ends. Then it prints its tries and failures.
func runBystander(ca, source string, urls []string) {
	dialer := dialerFrom(source, nats.DefaultTimeout)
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
			nc, err := nats.Connect(url, nats.RootCAs(ca), nats.IgnoreDiscoveredServers(), nats.SetCustomDialer(dialer))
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

// dialerFrom returns a dialer that connects from the IP address source, or from the default address if that is empty.
func dialerFrom(source string, timeout time.Duration) *net.Dialer {
	return &net.Dialer{Timeout: timeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
}

// logInBeside runs a bystander against some nodes while do runs. It has the same IP address as the crowd.
func (s *crowdedSite) logInBeside(nodes []int, do func()) (tries, failures int) {
	return s.logInFrom("", nodes, do)
}

// logInFrom is logInBeside for a bystander with the IP address source.
func (s *crowdedSite) logInFrom(source string, nodes []int, do func()) (tries, failures int) {
	must := func(err error) {
		if err != nil {
			s.T.Fatalf("the bystander: %v", err)
		}
	}
	lines := []string{s.CA(), source}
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
