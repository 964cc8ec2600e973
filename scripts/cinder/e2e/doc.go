// Package e2e runs the Python tests of the Cinder driver, and gives them stand-ins for CurveBS.
package e2e
