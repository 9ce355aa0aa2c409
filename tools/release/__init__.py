"""Builds the files of a release and checks them as a user gets them: `make release-check`.

archives       builds the source distribution and the wheel, and checks their contents
environments   installs the wheel into an empty environment, and runs `uses` there
uses           a small use of each extra, and of each feature whose extra is missing
"""
