package storecheck

import (
	"errors"
	"path/filepath"
	"strings"

	"unibus.internal/bus"
)

// This file defines stream IDs. One of unibus's own streams has its name as its ID. An application stream has the ID
// ACCOUNT/STREAM, because applications may choose any name, even that of a room's stream or a stream in another
// account.

// SplitAccountStream splits an application stream's ID, ACCOUNT/STREAM, into its parts. ok is false for any other
// string.
func SplitAccountStream(id string) (account bus.AppAccount, stream string, ok bool) {
	name, stream, found := strings.Cut(id, "/")
	if !found {
		return "", "", false
	}
	account, err := bus.ParseAppAccount(name)
	return account, stream, err == nil && IsValidStreamName(stream)
}

// IsAccountStream reports whether id identifies a stream in an application account.
func IsAccountStream(id string) bool {
	_, _, ok := SplitAccountStream(id)
	return ok
}

// CompareIDs orders stream IDs by name, with application streams last, so that applications can't push unibus's own
// streams out of a truncated list.
func CompareIDs(a, b string) int {
	switch isAccountA, isAccountB := IsAccountStream(a), IsAccountStream(b); {
	case isAccountA == isAccountB:
		return strings.Compare(a, b)
	case isAccountA:
		return 1
	}
	return -1
}

// streamID returns the ID of a stream, given the name that nats-server uses for its account.
func streamID(natsAccount, stream string) string {
	if account, isApp := bus.AppAccountOf(natsAccount); isApp {
		return bus.AppStream{Account: account, Name: stream}.FullName()
	}
	return stream
}

func (l *ledger) id() string { return streamID(l.Account, l.Stream) }

func (l *ledger) isAppStream() bool {
	_, isApp := bus.AppAccountOf(l.Account)
	return isApp
}

// idPath returns the relative path of a directory for the stream with this ID.
func idPath(id string) string {
	if account, stream, ok := SplitAccountStream(id); ok {
		return filepath.Join(account.NATSAccount(), stream)
	}
	return id
}

// listIDs returns the IDs of the streams that have an entry in dir. As in idPath, application streams are in a
// subdirectory for their account.
func listIDs(dir string) (ids []string, err error) {
	names, err := listDir(dir)
	for _, name := range names {
		if _, isApp := bus.AppAccountOf(name); !isApp {
			ids = append(ids, name)
			continue
		}

		streams, listErr := listDir(filepath.Join(dir, name))
		err = errors.Join(err, listErr)
		for _, stream := range streams {
			ids = append(ids, streamID(name, stream))
		}
	}
	return ids, err
}
