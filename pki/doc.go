// Package pki manages the certificates with which the servers, commands and clients of a cluster authenticate each
// other.
//
// Each machine has a directory with the trusted authorities and the certificates of its servers. The file names are
// those of QEMU, libnbd and nbdkit, so that the same directory works for those programs and for this one:
//
//	ca-cert.pem        the trusted authorities, one or more
//	ca-key.pem         their keys, and the key for grants: only where certificates are signed
//	ca-bridge.pem      newer authorities, signed by their predecessors
//	ca-crl.pem         the revoked certificates
//	server-cert.pem    the gateway's certificate, with server-key.pem
//	ROLE-cert.pem      the certificate of another server of a cluster, with ROLE-key.pem
//	clients/NAME.pem   the certificates issued to NAME, for listing and revoking them
//	tokens.txt         hashes of the last tokens that were made here
//	other-mds.txt      the addresses of the MDS that have other directories
//
// # Contract
//
//   - Found creates an authority. Open creates the server's certificate, if the directory has ca-key.pem.
//   - Other machines join with a token. From then on they fetch new certificates, authorities and revocations from any
//     MDS. Only an MDS gets ca-key.pem.
//   - A machine that leaves calls Resign, and LockOut does the same for a lost one. If it had ca-key.pem, the
//     authority is replaced, and the certificates of all others stay valid.
//   - Servers do not refuse each other because of the dates in their certificates.
//   - A Source rereads the files every few seconds, and new connections use the new ones. If the files are invalid,
//     the old certificates stay in force together with every readable revocation, and the next start fails.
//   - Links encrypt the connections between the servers of a cluster. Each port admits only some roles. The layers
//     above see a plain connection whose RemoteAddr carries the peer's role. gRPC does not know that it is encrypted,
//     and would refuse to send credentials of its own.
//   - A certificate names its holder in the URI curve://CLUSTER/ROLE/NAME. Certificates of an authority that other
//     tools have made need no such URI.
package pki
