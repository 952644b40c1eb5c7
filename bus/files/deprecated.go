package files

import (
	"context"
	"time"

	"unibus.internal/bus"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// End is the former name of [EndRecordSuffix].
//
// Deprecated: Use [EndRecordSuffix].
const End = EndRecordSuffix

// Remembers is the former name of [Store.HasDirectorySince].
//
// Deprecated: Use [Store.HasDirectorySince].
func (s *Store) Remembers(ctx context.Context, id bus.RoomID, at time.Time) (bool, error) {
	return s.HasDirectorySince(ctx, id, at)
}

// Filled is the former name of [Store.Usage].
//
// Deprecated: Use [Store.Usage].
func (s *Store) Filled(ctx context.Context) (used, may int64, err error) {
	return s.Usage(ctx)
}

// Stored is the former name of [Store.StoredBlobs].
//
// Deprecated: Use [Store.StoredBlobs].
func (s *Store) Stored(ctx context.Context, id bus.RoomID) ([]bus.StoredBlob, error) {
	return s.StoredBlobs(ctx, id)
}

// AlreadyExists is the former name of [AlreadyExistsError].
//
// Deprecated: Use [AlreadyExistsError].
func AlreadyExists(id bus.RoomID, name bus.BlobName) error {
	return AlreadyExistsError(id, name)
}

// Checker is the former name of [CopyChecker].
//
// Deprecated: Use [CopyChecker].
type Checker = CopyChecker
