package rooms

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"testing"
	"time"

	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// Each proxy of docs/reference/other-load-balancers.md streams an upload without buffering it: a node has its first
// part before the client sends the rest. In full mode this takes longer than a minute, for which a signature
// is valid. While a node is down, no request fails.
func (b *blobWorld) testUploadsStreamThroughProxies(t *testing.T) {
	b.deleteAllFiles(t)
	pieces, pause := 2, time.Duration(0)
	if cluster.Full {
		pieces, pause = 14, 5*time.Second
	}
	data := randomBytes(t, int64(pieces)*files.ChunkSize)
	clients, uploads := map[string]*team.Client{}, map[string]slowUpload{}
	for program, port := range external.Proxies(t, b.Cluster) {
		by, trust := b.API(1, b.writer), b.TLSConfig.Clone()
		trust.ServerName = "localhost" // the proxies have the certificate of a node
		by.URL = "https://" + external.BalancerName
		by.HTTP = &http.Client{Transport: &http.Transport{
			TLSClientConfig: trust, ExpectContinueTimeout: 10 * time.Second,
			DisableKeepAlives: true, // as in the SDK; HAProxy closes a connection half a second after a refused upload
			DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, cluster.Loopback(port))
			},
		}}
		cluster.WaitReady(t, 20*time.Second, program, func() error { return b.checkSignedRequest(by) })
		clients[program], uploads[program] = by, b.startSlowUpload(t, by, program, data)
		b.writeFirstPart(t, uploads[program], data[:files.ChunkSize])
	}
	began := time.Now()
	for part := range slices.Chunk(data[files.ChunkSize:], files.ChunkSize) {
		cluster.Wait(t.Context(), pause)
		for program, up := range uploads {
			if _, err := up.w.Write(part); err != nil {
				t.Errorf("%s ends an upload after %s: %v", program, time.Since(began), err)
			}
		}
	}
	for program, up := range uploads {
		if resp := <-up.response; resp == nil || resp.Status/100 != 2 {
			t.Errorf("%s, an upload of %s: %v", program, time.Since(began), resp)
		}
	}
	// A node answers before it has all of a refused file. The client gets this answer, and the node
	// still serves. On a busy machine, a proxy may lose one.
	for program, by := range clients {
		reads, lost := *by, []string{}
		reads.Signer = b.API(1, b.reader).Signer
		for _, header := range []http.Header{
			{"Expect": {"100-continue"}},
			{"Expect": {"100-continue"}},
			{"Expect": {"100-continue"}},
			{"Expect": {"100-continue"}},
			{},
		} {
			resp, err := reads.Send(t.Context(),
				team.Request{
					Method: "PUT", Path: "/v1/rooms/ops/blobs/refused", Stream: true, Body: make([]byte, 4<<20),
					Header: header,
				})
			if len(header) > 0 && (err != nil || resp.Status != http.StatusForbidden) { // our client waits; others may send too much to read the response
				lost = append(lost, fmt.Sprint(resp, err))
			}
		}
		if len(lost) > 1 {
			t.Errorf("%s, files of a reader: %q", program, lost)
		}
		if err := b.checkSignedRequest(by); err != nil {
			t.Errorf("%s, after refused files: %v", program, err)
		}
	}
	if !cluster.Full {
		return
	}
	b.Kill(2, cluster.Membership)
	for program, by := range clients {
		for range 30 {
			if err := b.checkSignedRequest(by); err != nil {
				t.Errorf("%s, with a dead node: %v", program, err)
			}
		}
	}
	b.StartNode(2, cluster.Membership)
	b.WaitHealthy(time.Minute)
}

// checkSignedRequest makes a signed request through a proxy.
func (b *blobWorld) checkSignedRequest(by *team.Client) error {
	resp, err := by.Send(b.T.Context(), team.Request{Method: "GET", Path: "/v1/me"})
	if err == nil && resp.Status != http.StatusOK {
		err = errors.New(resp.String())
	}
	return err
}
