// Package charttest renders the Helm chart with Helm, and checks the result. It needs no Kubernetes.
package charttest
