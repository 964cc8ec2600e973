// Package pki has the certificates by which programs know each other.
//
// A directory has an authority, which signs, and certificates for the servers of its machine. The names of its
// files are those that QEMU, libnbd and nbdkit use, so that their directories work here too:
//
//	ca-cert.pem        the authorities that are trusted, one or more
//	ca-key.pem         their keys, and the key for grants: only where certificates are made
//	ca-bridge.pem      new authorities, signed by the ones before
//	ca-crl.pem         which certificates are revoked
//	server-cert.pem    the gateway's certificate, and server-key.pem
//	ROLE-cert.pem      that of another server of a cluster, and ROLE-key.pem
//	clients/NAME.pem   the certificates that NAME got, to list and to revoke them
//	tokens.txt         hashes of the last tokens that were made here
//
// # Contract
//
//   - Found makes an authority. Open makes the server's certificate, if the directory has ca-key.pem.
//   - Other machines join with a token. From then on they fetch new certificates, authorities and
//     revocations from any MDS. Only MDS get ca-key.pem.
//   - A machine that leaves can Resign, and LockOut does that for a lost one. If it had ca-key.pem, the authority
//     is replaced, and the certificates of all others stay valid.
//   - Servers do not refuse each other because of the dates in their certificates.
//   - A Source reads the files again every few seconds. Connections that begin then use the new
//     ones. If they are bad, the old ones stay in force.
//   - Links encrypt between the servers of a cluster. Each port lets in only some roles.
//   - Who somebody is stands in the certificate's URI, curve://CLUSTER/ROLE/NAME. Certificates of
//     one's own authority do not need any.
package pki
