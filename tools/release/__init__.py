"""Builds the files of a release and checks them as a user gets them: `make release-check`.

archives       builds the source distribution and the wheel, and checks their contents
environments   runs `uses` with the installed wheel, and `make test` in the source distribution
uses           a small use of each extra, and of each feature whose extra is missing
"""
