package rollout

import (
	"context"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// sshServices implements [Services] with the nodes' systemd units, over ssh.
type sshServices struct {
	hosts []*remote.Host
	lock  remote.Lock // must be set before a node is changed
}

func (s *sshServices) host(node string) *remote.Host {
	return s.hosts[slices.IndexFunc(s.hosts, func(h *remote.Host) bool { return h.Name == node })]
}

func (s *sshServices) Reload(ctx context.Context, node string) (Loading, error) {
	output, err := s.lock.On(s.host(node)).Change(ctx, "reload")
	return Loading{Digest: output.Get("config")}, err
}

func (s *sshServices) Restart(ctx context.Context, node string, units []string) (Loading, error) {
	output, err := s.lock.On(s.host(node)).Change(ctx, append([]string{"restart"}, units...)...)
	return Loading{Digest: output.Get("config"), Units: output.Units()}, err
}

// Process returns the server's systemd invocation. Its LogEnd is the Unix time by the node's clock.
func (s *sshServices) Process(ctx context.Context, node string) (Process, error) {
	output, err := s.host(node).Run(ctx, "server_process")
	return Process{ID: output.Get("process"), LogEnd: output.Get("now")}, err
}

func (s *sshServices) ServerErrors(ctx context.Context, node string, since Process) []string {
	output, _ := s.host(node).Run(ctx, "server_errors", since.LogEnd) // a failure is worth reporting without the log
	return output.All("log")
}
