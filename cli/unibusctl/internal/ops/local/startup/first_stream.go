package startup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
)

// This file spares a brand-new cluster the wait for old leases.
//
// Changes to a young users' stream normally wait for 12 seconds, because a service may still hold a lease from an earlier
// stream. That is impossible if one command generates the cluster's keys and creates the stream before it starts any
// service. It holds the cluster's lock throughout, so no other command can start one either.
//
// The command identifies that stream to the membership services by its creation time. Nothing is stored, so a restarted
// Service and any recreated stream wait as usual.

const (
	// firstStreamTimeout limits the creation of a new cluster's streams. A longer wait would cost more time than it saves.
	firstStreamTimeout = 10 * time.Second
	// fileStoreTimeout allows for a second election of the leader of the stream for files.
	fileStoreTimeout = 30 * time.Second
	lookupTimeout    = 2 * time.Second
)

// isBrandNew reports whether the cluster has no keys yet, and has never had a configuration or a process. A cluster that
// is created for a restore doesn't count. The caller must hold the cluster's lock.
func (s *starter) isBrandNew() bool {
	return !s.NoAdmin && s.Inventory == nil && !s.HasProcesses() && !localfile.Exists(s.Path("secrets"))
}

// prepareFirstStream creates the streams of a brand-new cluster, in which only the servers run so far. It sets
// s.firstStream, and returns the setting that passes it to a membership service. After a failure it returns nothing: the
// services then create the streams, and the first change waits.
func (s *starter) prepareFirstStream(ctx context.Context) map[string]string {
	created, err := s.createStreams(ctx)
	if err != nil {
		s.Detailf("leaving the creation of the streams to the services: %v", err)
		return nil
	}

	s.firstStream = created
	return map[string]string{"UNIBUS_FIRST_STREAM": created.Format(time.RFC3339Nano)}
}

// createStreams creates the control-plane streams, and returns the creation time of the users' stream.
func (s *starter) createStreams(ctx context.Context) (created time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, firstStreamTimeout)
	defer cancel()

	if err := checkReadNewestLevel(s.Program(local.AuthCallout), s.Program(local.Membership)); err != nil {
		return time.Time{}, err
	}
	if err := s.WaitForServers(ctx); err != nil {
		return time.Time{}, err
	}
	nc, err := s.OperatorEndpoints().DialOps(ctx)
	if err != nil {
		return time.Time{}, err
	}
	defer nc.Close()

	if err := stream.Bootstrap(ctx, nc, firstStreamTimeout, func(string) {}); err != nil {
		return time.Time{}, err
	}
	users, err := stream.JetStream(nc).Stream(ctx, stream.Name(stream.Users))
	if err != nil {
		return time.Time{}, err
	}

	// A new directory may contain the disks of an earlier cluster.
	if users.CachedInfo().State.LastSeq != 0 {
		return time.Time{}, errors.New("the stream of users has been used before")
	}
	return users.CachedInfo().Created, nil
}

// checkReadNewestLevel returns an error if a service's binary couldn't read the streams that this command
// creates. That can happen if unibusctl has been updated, but uses the services of an installed older release.
func checkReadNewestLevel(programs ...string) error {
	for _, path := range programs {
		program, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if deploy.ProgramLevel(program) < stream.NewestLevel {
			return fmt.Errorf("%s uses an older storage format than unibusctl", path)
		}
	}
	return nil
}

// waitForFileStore waits until a new cluster's membership services have created the stream for files, which their health
// doesn't depend on. Otherwise an upload or `local status` right after `local up` could fail.
func (s *starter) waitForFileStore(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, fileStoreTimeout)
	defer cancel()

	nc, err := s.OperatorEndpoints().Dial(ctx, s.SeedFile("membership-bus"), "_INBOX_membership")
	if err != nil {
		return err
	}
	defer nc.Close()

	err = local.Poll(ctx, func() error {
		// A request is never answered if the stream has no leader yet.
		lookupCtx, cancel := context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
		store, err := stream.JetStream(nc).Stream(lookupCtx, files.Stream)
		if err != nil {
			return err
		}

		group := store.CachedInfo().Cluster
		if group == nil || group.Leader == "" {
			return errors.New("the stream has no leader")
		}
		for _, replica := range group.Replicas {
			if !replica.Current {
				return fmt.Errorf("the replica on %s hasn't caught up", replica.Name)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	// A server reports itself as unhealthy until it has applied what the new stream's leader sent.
	return s.WaitForServers(ctx)
}
