package rollout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// DiskCertificates returns the status of the certificates on the nodes' disks. If dir isn't empty, it compares them
// with that PKI directory. If live is set, it also compares them with what the nodes' ports serve. An unresponsive node
// gets a row with the error.
func DiskCertificates(ctx context.Context, inv *inventory.Inventory, hosts []*remote.Host, dir pki.Dir, live bool, now time.Time) []pki.CertStatus {
	rowsByNode, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) ([]pki.CertStatus, error) {
		certs, err := readDiskCerts(ctx, h)
		if err != nil {
			return []pki.CertStatus{errorRow(h.Name, err)}, nil
		}

		if live {
			// Add the certificates that the node's ports serve. Ignore a failure, because the caller's separate rows
			// for the ports show that error.
			if ports, err := remote.ProbePorts(ctx, inv, h.Node, h.Access()); err == nil {
				certs.SetServedCerts(ports)
			}
		}
		return certs.CertStatuses(dir, now), nil
	})
	return slices.Concat(rowsByNode...)
}

// PortCertificates reads the certificates of all ports concurrently. timeout limits each port; 0 means 5 s. If dir is not
// empty, the certificates are compared with that PKI directory. A port that does not respond gets a row with the error.
func PortCertificates(ctx context.Context, ports []remote.Port, dir pki.Dir, timeout time.Duration, now time.Time) []pki.CertStatus {
	rows, _ := nodes.MapConcurrently(ports, func(port remote.Port) (pki.CertStatus, error) {
		port.Timeout = timeout
		handshake, err := port.Probe(ctx)
		if err != nil {
			return errorRow(port.Address, err), nil
		}

		row := pki.PortCertStatus(handshake, now)
		if dir != "" {
			row.Compare(dir, handshake.Cert, now)
		}
		return row, nil
	})
	return rows
}

func errorRow(source string, err error) pki.CertStatus {
	return pki.CertStatus{Source: source, Role: "unknown", Severity: diag.Unknown, Note: err.Error()}
}

// describeStaleCerts describes how the certificates that a running server uses differ from the files on its disk. It
// returns "" if they are the same.
func describeStaleCerts(ctx context.Context, inv *inventory.Inventory, h *remote.Host) (string, error) {
	s, err := readCertState(ctx, inv, h)
	if err != nil {
		return "", err
	}
	return s.StaleServerCerts(), nil
}
