module pki

go 1.27
