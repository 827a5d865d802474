"""The changes to other packages that correct jobs depend on. The page "The Python worker" lists them."""
