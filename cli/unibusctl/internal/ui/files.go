package ui

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// fileHandler wraps a handler for a room's files. It parses the room and file name in the path, calls handle, and
// writes an error response if either step fails.
func fileHandler(handle func(http.ResponseWriter, *http.Request, bus.RoomID, bus.BlobName) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id, err := bus.ParseRoomID(r.PathValue("room"))
		if err != nil {
			writeJSON(w, nil, err)
			return
		}
		name, err := bus.ParseBlobName(r.PathValue("name"))
		if err != nil {
			writeJSON(w, nil, fileNameError{err, r.PathValue("name")})
			return
		}

		if err := handle(w, r, id, name); err != nil {
			writeJSON(w, nil, err)
		}
	}
}

// handleUpload stores a file in a room, and publishes a message about it.
func (s *server) handleUpload(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	// Buffer the body in an encrypted temporary file, because its digest must be signed before the upload starts.
	spool, err := newSpoolFile(r.Body, s.randomBytes(secretSize))
	if err != nil {
		return err
	}
	defer spool.close()

	result, err := s.API.PutBlob(r.Context(), id, name, spool, client.BlobOptions{Keys: s.keysOf(id)})
	if err != nil {
		return err
	}

	s.accessChanged.notify()
	if !result.Already { // don't announce a file that the room already had
		if _, err = s.publish(r.Context(), id, client.OutgoingMessage{Topic: topicFile, Data: []byte(name)}); err != nil {
			return err
		}
	}
	writeJSON(w, map[string]bool{"already": result.Already}, nil)
	return nil
}

// fileRequest names a file of a room.
type fileRequest struct {
	Room bus.RoomID   `json:"room"`
	Name bus.BlobName `json:"name"`
}

func deleteFile(ctx context.Context, s *server, in fileRequest) (bus.BlobChange, error) {
	return s.API.DeleteBlob(ctx, in.Room, in.Name)
}

// keysOf returns the user's key store, for encrypting and decrypting a room's files. It returns nil if the room is not
// encrypted.
func (s *server) keysOf(id bus.RoomID) *client.Keys {
	if s.isEncrypted(id) {
		return s.Bus.Keys
	}
	return nil
}

// handleDownload streams a file of a room. If the transfer fails midway, it aborts the connection, so that the
// browser reports an error and discards the partial file.
func (s *server) handleDownload(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	out := &downloadWriter{ResponseWriter: w}
	_, err := s.API.GetBlob(r.Context(), id, name, out, client.BlobOptions{Keys: s.keysOf(id)})
	if err != nil && out.started {
		panic(http.ErrAbortHandler)
	}
	return err
}

// downloadWriter sets the download headers on the first write, and records that the body has begun.
type downloadWriter struct {
	http.ResponseWriter
	started bool
}

func (w *downloadWriter) Write(p []byte) (int, error) {
	if !w.started {
		w.started = true
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Disposition", "attachment")
	}
	return w.ResponseWriter.Write(p)
}
